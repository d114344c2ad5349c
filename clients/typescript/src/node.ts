// The parts of Node.js that the package uses. They are looked up at run time, so that browsers and
// bundlers see no import.

export interface IncomingMessage extends AsyncIterable<Uint8Array> {
  statusCode: number;
  headers: Record<string, string>;
  destroy(): void;
}

export interface Socket {
  connecting: boolean;
  destroy(): void;
  unref(): void;
}

export interface Agent {
  /** The connections that are in use, and those that are idle, in lists by address. */
  sockets: Record<string, Socket[]>;
  freeSockets: Record<string, Socket[]>;
  maxFreeSockets: number;
}

interface ClientRequest {
  on(event: 'error', listener: (error: Error) => void): this;
  on(event: 'socket', listener: (socket: Socket) => void): this;
  end(body: unknown): void;
}

export interface HTTP {
  Agent: new (options: object) => Agent;
  request(url: string, options: object, respond: (message: IncomingMessage) => void): ClientRequest;
}

interface FileHandle {
  read(buffer: Uint8Array): Promise<{ bytesRead: number }>;
  close(): Promise<void>;
}

interface Modules {
  'node:async_hooks': {
    AsyncLocalStorage: new <S>() => {
      run<T>(store: S, work: () => T): T;
      getStore(): S | undefined;
      disable(): void;
    };
  };
  'node:crypto': {
    X509Certificate: new (pem: string) => object;
    hash(algorithm: string, data: string): string;
  };
  'node:dns': { lookup(host: string, options: object, done: (...result: unknown[]) => void): void };
  'node:fs': {
    promises: { open(path: string): Promise<FileHandle> };
    openSync(path: string, flags: 'r'): number;
    readSync(fd: number, buffer: Uint8Array): number;
    closeSync(fd: number): void;
    statSync(path: string): { isFile(): boolean };
    write(fd: number, text: string, done: () => void): void;
  };
  'node:http': HTTP;
  'node:https': HTTP;
  'node:os': { hostname(): string; uptime(): number };
  'node:path': {
    join(...parts: string[]): string;
    isAbsolute(path: string): boolean;
    resolve(): string;
  };
  'node:tls': { createSecureContext(options: object): object };
}

export type FileSystem = Modules['node:fs'];

interface Process {
  env?: Record<string, string | undefined>;
  pid?: number;
  platform?: string;
  stderr?: { fd?: number };
  getBuiltinModule?<N extends keyof Modules>(name: N): Modules[N] | undefined;
}

/** Returns the global `process`, or an empty object in a browser. */
export function nodeProcess(): Process {
  return (globalThis as { process?: Process }).process ?? {};
}

/** Returns a module of Node.js, or undefined in a browser. */
export function builtin<N extends keyof Modules>(name: N): Modules[N] | undefined {
  return nodeProcess().getBuiltinModule?.(name);
}
