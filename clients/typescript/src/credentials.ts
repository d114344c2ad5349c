import { checkNames } from './check.js';
import { InvalidError } from './errors.js';
import { settled } from './limit.js';
import { builtin } from './node.js';

/** Paths of PEM files, which are reloaded when they change. Node.js only. */
export interface TLSOptions {
  /** The trusted CAs. Default: those of Node.js. */
  caFile?: string | undefined;
  /** The client certificate. Requires `keyFile`. */
  certFile?: string | undefined;
  keyFile?: string | undefined;
}

/** After this time, attempts go ahead with the previous content of a file. */
const maxReadMs = 250;

type Warn = (error: InvalidError) => void;

/** Returns a function that provides the current token in a file. */
export function fileToken(path: string, warn: Warn): () => Promise<string> {
  return reloading({ field: 'tokenFile', paths: [path], warn }, ([text = '']) => {
    if (text.trim() === '') {
      throw new Error('the file is empty');
    }
    return text.trim();
  });
}

/** Returns a function that provides a secure context with the current certificates. */
export function tlsContext(tls: TLSOptions, warn: Warn): () => Promise<object> {
  checkNames(tls, ['caFile', 'certFile', 'keyFile']);
  if (Boolean(tls.certFile) !== Boolean(tls.keyFile)) {
    throw new InvalidError('tls', 'has only one of certFile and keyFile', 'given both or neither');
  }
  const paths = [tls.caFile, tls.certFile, tls.keyFile];
  return reloading({ field: 'tls', paths, warn }, ([ca, cert, key]) => {
    // Check the files here, because createSecureContext accepts empty ones, and any text as a CA.
    if (cert === '' || key === '') {
      throw new Error('a file is empty');
    }
    if (ca !== undefined) {
      const { X509Certificate } = builtin('node:crypto')!;
      new X509Certificate(ca); // throws unless it is a certificate
    }
    return builtin('node:tls')!.createSecureContext({ ca, cert, key });
  });
}

/**
 * Loads files or throws, and returns a function that provides their latest valid content. Files are
 * often invalid for a moment while they are replaced.
 */
function reloading<T>(
  { field, paths, warn }: { field: string; paths: (string | undefined)[]; warn: Warn },
  parse: (texts: (string | undefined)[]) => T,
): () => Promise<T> {
  const fs = builtin('node:fs');
  if (!fs) {
    throw new InvalidError(field, 'needs Node.js', 'omitted in a browser');
  }
  const invalid = (error: unknown): InvalidError =>
    new InvalidError(
      field,
      `cannot be loaded from ${paths.filter(Boolean).join(', ')} (${(error as Error).message})`,
      'readable and valid',
    );

  // The files are parsed again only when their content has changed.
  let loaded: { content: string; value: T } | undefined;
  const load = (texts: (string | undefined)[]): void => {
    if (loaded?.content !== texts.join()) {
      loaded = { content: texts.join(), value: parse(texts) };
    }
  };
  try {
    load(paths.map((path) => (path ? fs.readFileSync(path, 'utf8') : undefined)));
  } catch (error) {
    throw invalid(error);
  }

  // Each use reads the files again. Concurrent uses share one read.
  let reading: Promise<unknown> | undefined;
  const read = (): Promise<void> =>
    Promise.all(paths.map((path) => (path ? fs.promises.readFile(path, 'utf8') : undefined)))
      .then(load)
      .catch((error) => warn(invalid(error)))
      .finally(() => {
        reading = undefined;
      });
  return async () => {
    reading ??= settled(read(), AbortSignal.timeout(maxReadMs));
    await reading;
    return loaded!.value;
  };
}
