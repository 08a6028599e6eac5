// What testing.ts uses of Node. The package is compiled without Node's types, so that the client cannot rely on Node.
declare module "node:process" {
  const process: { env: Record<string, string | undefined> };
  export default process;
}

declare module "node:child_process" {
  interface Emitter {
    on(event: string, listener: (value: unknown) => void): void;
    ref(): void;
    unref(): void;
  }

  export interface ChildProcess extends Emitter {
    stdin: Emitter & { write(text: string): void; end(): void };
    stdout: Emitter;
    stderr: Emitter;
    kill(): void;
  }

  type Done = (error: Error | null, stdout: string, stderr: string) => void;

  export function spawn(program: string, args: string[], options: object): ChildProcess;
  export function execFile(program: string, args: string[], options: object, done: Done): ChildProcess;
}

declare module "node:readline" {
  export function createInterface(options: { input: unknown }): AsyncIterable<string>;
}
