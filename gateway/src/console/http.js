// Requests to the node that serves this page.

const ANSWER_MS_MAX = 15_000;

/** A request has failed. The message has the node's own words. */
export class Failure extends Error {
  /** @param {{ detail?: string, advice?: string, outcome?: string, status?: number }} problem */
  constructor({ detail, advice, outcome, status }) {
    const isUnknown = outcome === "unknown";
    // After an unknown outcome the advice is about headers, which a person cannot send from here.
    const cure = advice && !isUnknown ? ` Advice: ${advice}.` : "";
    super(`${isUnknown ? "The request may have been applied" : "The request failed"}: ${detail}.${cure}`);
    this.status = status;
    this.isUnknown = isUnknown;
  }
}

/** The response, or a thrown `Failure`. The option `onlyReads` marks a POST that changes nothing. */
export async function request(address, options = {}) {
  const signal = AbortSignal.timeout(ANSWER_MS_MAX);
  const response = await fetch(address, { signal, ...options }).catch(() => unanswered(options));
  if (response.status < 400) return response;
  // An error that is no problem document comes from a proxy, which may have passed the request on.
  const ofProxy = { detail: response.statusText, outcome: response.status >= 500 ? doubtOf(options) : undefined };
  throw new Failure({ ...(await response.json().catch(() => ofProxy)), status: response.status });
}

const doubtOf = ({ method, onlyReads } = {}) => (method && !onlyReads ? "unknown" : undefined);

function unanswered(options) {
  throw new Failure({ detail: "the node did not answer", outcome: doubtOf(options) });
}

export async function json(address, options) {
  return (await request(address, options)).json().catch(() => unanswered(options));
}

/** Server-sent events as `[name, data]`, until `options.signal` aborts. Unlike EventSource, this can POST. */
export async function* events(address, options) {
  const reader = (await request(address, options)).body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  for (let piece = await reader.read(); !piece.done; piece = await reader.read()) {
    const blocks = (rest + piece.value).split("\n\n");
    rest = blocks.pop();
    for (const block of blocks) {
      const field = (name) => block.split("\n").find((text) => text.startsWith(name))?.slice(name.length).trim();
      if (field("data:")) yield [field("event:"), JSON.parse(field("data:"))];
    }
  }
}
