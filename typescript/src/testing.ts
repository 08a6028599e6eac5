// A real cluster for tests, with faults: `import { Cluster } from "quorate/testing"`. It runs `quorate demo`.
import { type ChildProcess, execFile, spawn } from "node:child_process";
import process from "node:process";
import { createInterface } from "node:readline";
import { boolean, check, each, fields, number, text } from "./arguments.js";
import { Client, type ClientOptions } from "./client.js";

/** So much of the end of the demo's log explains why it has ended. */
const LOG_CHARACTERS_MAX = 16_384;

/** The cluster did not start, or refused a command. */
export class ClusterError extends Error {
  override name = "ClusterError";
}

export interface ClusterOptions {
  /** For `quorate demo`, as in `["--nodes", "5"]`. */
  args?: string[];
  /** The path of the binary. By default what the variable QUORATE names, or else `quorate` on PATH. */
  binary?: string;
  /** The nodes give the oldest answer that each level allows, so a read that can be stale is stale. */
  worstCase?: boolean;
}

interface Started {
  cluster: string;
  nodes: { node: string; doors: Record<string, number> }[];
}

/** The process of `quorate demo`. It reads one command a line, and answers each with a line of JSON. */
class Demo {
  readonly #process: ChildProcess;
  readonly #lines: AsyncIterator<string>;
  readonly #ended: Promise<unknown>;
  #log = "";
  #waiters = 0;
  #turn: Promise<unknown> = Promise.resolve();

  constructor(
    readonly binary: string,
    args: string[],
  ) {
    this.#process = spawn(binary, ["demo", "--output", "json", ...args], { env: environment() });
    this.#process.stderr.on("data", (piece) => (this.#log = (this.#log + String(piece)).slice(-LOG_CHARACTERS_MAX)));
    // The next answer says that the demo has ended.
    this.#process.stdin.on("error", () => {});
    this.#ended = new Promise((resolve) => {
      this.#process.on("close", resolve);
      this.#process.on("error", (error) => {
        this.#log = `${error}: put quorate on PATH, or its path into QUORATE`;
        resolve(error);
      });
    });
    this.#lines = createInterface({ input: this.#process.stdout })[Symbol.asyncIterator]();
  }

  /** Types a line, if there is one, and returns the next answer that has this field. */
  ask<T>(field: string, line?: string): Promise<T> {
    const ask = async () => {
      if (line !== undefined) this.#process.stdin.write(`${line}\n`);
      for (;;) {
        const next = await Promise.race([this.#lines.next(), this.#ended.then(() => undefined)]);
        if (!next || next.done) break;
        const answer = JSON.parse(next.value);
        if (field in answer) return answer as T;
      }
      await this.#ended;
      throw new ClusterError(`the cluster has ended: ${this.#log}`);
    };
    const answer = this.#held(this.#turn.then(ask, ask));
    this.#turn = answer;
    return answer;
  }

  async end(): Promise<void> {
    this.#process.kill();
    await this.#held(this.#ended);
  }

  /** The demo keeps this process alive only while somebody waits for it. So a test that misses `close()` ends. */
  async #held<T>(waiting: Promise<T>): Promise<T> {
    const handles = [this.#process, this.#process.stdin, this.#process.stdout, this.#process.stderr];
    if (this.#waiters++ === 0) for (const handle of handles) handle.ref();
    try {
      return await waiting;
    } finally {
      if (--this.#waiters === 0) for (const handle of handles) handle.unref();
    }
  }
}

/** Nodes `n1`, `n2` and so on, on loopback, with their data in a temporary directory. They end with this process. */
export class Cluster {
  /** The HTTP address of each node, for `new Client`. */
  readonly urls: string[];
  /** The native addresses, for the command line and the other clients. */
  readonly seeds: string;
  /** The gateways of each node, as in `ports.n1.redis` or `ports.n1.http`. */
  readonly ports: Record<string, Record<string, number>>;
  readonly #demo: Demo;

  private constructor(demo: Demo, { cluster, nodes }: Started) {
    this.#demo = demo;
    this.seeds = cluster;
    this.ports = Object.fromEntries(nodes.map(({ node, doors }) => [node, doors]));
    this.urls = nodes.map(({ doors }) => `http://127.0.0.1:${doors.http}`);
  }

  /** Starts three nodes, unless `args` say otherwise, and waits until they serve. */
  static async start(options: ClusterOptions = {}): Promise<Cluster> {
    check("start", { options: fields({ args: each(text), binary: text, worstCase: boolean }) }, [options]);
    const args = [...(options.args ?? []), ...(options.worstCase ? ["--worst-case"] : [])];
    const demo = new Demo(options.binary ?? (process.env.QUORATE || "quorate"), args);
    try {
      return new Cluster(demo, await demo.ask<Started>("cluster"));
    } catch (error) {
      await demo.end();
      throw error;
    }
  }

  /** Stops the nodes, and removes their data. */
  close(): Promise<void> {
    return this.#demo.end();
  }

  /** A new client of all nodes. */
  client(options?: ClientOptions): Client {
    return new Client(this.urls, options);
  }

  /** A new client that asks only this node, as a program beside that node would. */
  clientAt(node: string, options?: ClientOptions): Client {
    const port = this.ports[node]?.http;
    if (port === undefined) throw new ClusterError(`there is no node ${node}`);
    return new Client([`http://127.0.0.1:${port}`], options);
  }

  /** Ends a node with SIGKILL. */
  async kill(node: string): Promise<void> {
    await this.prompt(`kill ${node}`);
  }

  /** Starts a node on its own data, and waits until it is back. */
  async restart(node: string): Promise<void> {
    await this.prompt(`restart ${node}`);
  }

  /** Stops a node with SIGSTOP: it keeps its connections, and is silent. */
  async pause(node: string): Promise<void> {
    await this.prompt(`pause ${node}`);
  }

  /** Lets a paused node go on. */
  async resume(node: string): Promise<void> {
    await this.prompt(`resume ${node}`);
  }

  /** Loses all messages between the sides, as in `partition("n1", "n2,n3")`. Clients still reach every node. */
  async partition(...sides: string[]): Promise<void> {
    await this.prompt(`partition ${sides.join("|")}`);
  }

  /** Delays a node's messages to other nodes. */
  async slow(node: string, delayMs: number): Promise<void> {
    check("slow", { delayMs: number }, [delayMs]);
    await this.prompt(`slow ${node} ${Math.round(delayMs)}ms`);
  }

  /** Applies the next write of a key with this prefix, and loses its answer: the write throws `OutcomeUnknown`. */
  async loseAnswer(prefix: string): Promise<void> {
    await this.prompt(`lose ${quoted(prefix)}`);
  }

  /** Holds back the next write of a key with this prefix, until `release`. Later writes overtake it. */
  async holdWrite(prefix: string): Promise<void> {
    await this.prompt(`hold ${quoted(prefix)}`);
  }

  /** Waits until a write is held, at most ten seconds. */
  async waitUntilHeld(): Promise<void> {
    await this.prompt("held");
  }

  /** Lets the held writes go on. */
  async release(): Promise<void> {
    await this.prompt("release");
  }

  /** Ends all partitions and delays, and releases the held writes. */
  async heal(): Promise<void> {
    await this.prompt("heal");
  }

  /** Brings every acknowledged write to all its replicas that run. */
  async sync(): Promise<void> {
    await this.prompt("sync");
  }

  /** Types any command of the demo's prompt, such as `skew n2 +3s`, and returns the answer. */
  async prompt(line: string): Promise<string> {
    if (line.includes("\n") || !line.split("#")[0]?.trim()) throw new ClusterError("pass exactly one command");
    const { expected, answer } = await this.#demo.ask<{ expected: boolean; answer: string }>("line", line);
    if (!expected) throw new ClusterError(answer);
    return answer;
  }

  /** Runs the command line against this cluster, as in `run("bucket", "list")`. Returns its output. */
  run(...words: string[]): Promise<string> {
    return new Promise((resolve, reject) => {
      const done = (error: Error | null, stdout: string, stderr: string) =>
        error ? reject(new ClusterError(stderr || stdout || error.message)) : resolve(stdout);
      const options = { env: environment(), maxBuffer: Infinity };
      execFile(this.#demo.binary, ["--cluster", this.seeds, ...words], options, done).stdin.end();
    });
  }
}

/** A prefix as one word of the demo's prompt. */
function quoted(prefix: string): string {
  check("the cluster", { prefix: text }, [prefix]);
  return `'${prefix.replaceAll("'", `'"'"'`)}'`;
}

/** The address and the login of another cluster must not reach this one. */
function environment(): Record<string, string | undefined> {
  return Object.fromEntries(Object.entries(process.env).filter(([name]) => !name.startsWith("QUORATE_")));
}
