// Reads files that are needed whole. It stops at a limit, so that a wrong path cannot exhaust the
// memory. The limit is on what is read, because a pipe or a device has no size to check.

import type { FileSystem } from './node.js';

const chunkBytes = 64 * 1024;

/** Content collects the text of a file, one chunk at a time. */
class Content {
  /** The buffer for the next read. */
  readonly chunk = new Uint8Array(chunkBytes);
  text = '';
  #bytes = 0;
  readonly #decoder = new TextDecoder('utf-8', { ignoreBOM: true });

  constructor(
    readonly path: string,
    readonly maxBytes: number,
  ) {}

  /** Adds the first `bytes` of `chunk`, where 0 means the end. Throws beyond the limit. */
  add(bytes: number): void {
    this.#bytes += bytes;
    if (this.#bytes > this.maxBytes) {
      const kib = this.maxBytes / 1024;
      const limit = kib < 1024 ? `${kib} KiB` : `${kib / 1024} MiB`;
      throw new Error(`${this.path}: the file is too large: it must be at most ${limit}`);
    }
    this.text += this.#decoder.decode(this.chunk.subarray(0, bytes), { stream: bytes > 0 });
  }
}

/** Returns the text of a file, or throws if it has more than `maxBytes`. */
export function readSmallFileSync(fs: FileSystem, path: string, maxBytes: number): string {
  const content = new Content(path, maxBytes);
  const fd = fs.openSync(path, 'r');
  try {
    let bytes: number;
    do {
      bytes = fs.readSync(fd, content.chunk);
      content.add(bytes);
    } while (bytes > 0);
    return content.text;
  } finally {
    fs.closeSync(fd);
  }
}

/** Is like `readSmallFileSync`, but does not block the event loop. */
export async function readSmallFile(
  fs: FileSystem,
  path: string,
  maxBytes: number,
): Promise<string> {
  const content = new Content(path, maxBytes);
  const file = await fs.promises.open(path);
  try {
    let bytes: number;
    do {
      bytes = (await file.read(content.chunk)).bytesRead;
      content.add(bytes);
    } while (bytes > 0);
    return content.text;
  } finally {
    await file.close();
  }
}
