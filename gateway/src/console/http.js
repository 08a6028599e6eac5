// Requests to the node that serves this page.

const ANSWER_MS_MAX = 15_000;

/** The response. A problem is thrown as an error with the node's own words and its `status`. */
export async function request(address, options = {}) {
  const response = await fetch(address, { signal: AbortSignal.timeout(ANSWER_MS_MAX), ...options }).catch(() => {
    throw new Error(`The node did not answer.${options.method ? " The request may have been applied." : ""}`);
  });
  if (response.status < 400) return response;
  const { detail = response.statusText, outcome } = await response.json().catch(() => ({}));
  const lead = outcome === "unknown" ? "The request may have been applied" : "The request failed";
  throw Object.assign(new Error(`${lead}: ${detail}.`), { status: response.status });
}

export async function json(address, options) {
  return (await request(address, options)).json();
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
