import { checkNames } from './check.js';
import { InvalidError } from './errors.js';
import { settled, timeoutSignal } from './limit.js';
import { builtin } from './node.js';
import { certificates, plainText, privateKey } from './pem.js';
import { readSmallFile, readSmallFileSync } from './smallfile.js';

/** Paths of PEM files, which are reloaded when they change. Node.js only. */
export interface TLSOptions {
  /** The trusted CAs. Default: those of Node.js. */
  caFile?: string | undefined;
  /** The client certificate. Requires `keyFile`. */
  certFile?: string | undefined;
  keyFile?: string | undefined;
}

/** The content of a client's TLS files. */
export interface Certificates {
  /** Is equal only for equal content. A path says nothing about what a client has read from it. */
  digest: string;
  secureContext: object;
}

/** How long a request waits for a file to be read, before it uses the previous content. */
const maxReadMs = 250;

const maxTokenBytes = 16 * 1024;
const maxPEMBytes = 4 * 1024 * 1024;

type Warn = (error: InvalidError) => void;

/** The files of one option. A path is undefined if that file is not configured. */
interface Files {
  /** The option's name, for errors. */
  field: string;
  paths: (string | undefined)[];
  /** The size limit of each file. */
  maxBytes: number;
  /** Called if the files become unreadable or invalid. */
  warn: Warn;
}

/** The content of each of `Files.paths`. */
type Texts = (string | undefined)[];

/** Returns a function that provides the current token in a file. */
export function fileToken(path: string, warn: Warn): () => Promise<string> {
  return reloading(
    { field: 'tokenFile', paths: [path], maxBytes: maxTokenBytes, warn },
    ([text = '']) => {
      if (text.trim() === '') {
        throw new Error('the file is empty');
      }
      return parseToken(plainText(text));
    },
  );
}

/** Returns a token without the white space around it. Throws if a node could not receive it. */
export function parseToken(text: string): string {
  const token = text.trim();
  if (text.length > maxTokenBytes || !/^[ -~]*$/.test(token)) {
    throw new Error('a token must be one line of ASCII text, of at most 16 KiB');
  }
  return token;
}

/** Returns a function that provides the current certificates. */
export function tlsContext(tls: TLSOptions, warn: Warn): () => Promise<Certificates> {
  checkNames(tls, ['caFile', 'certFile', 'keyFile']);
  if (Boolean(tls.certFile) !== Boolean(tls.keyFile)) {
    throw new InvalidError('tls', 'has only one of certFile and keyFile', 'given both or neither');
  }
  const paths = [tls.caFile, tls.certFile, tls.keyFile];
  return reloading({ field: 'tls', paths, maxBytes: maxPEMBytes, warn }, ([ca, cert, key]) => {
    const options = {
      ca: parseFile(tls.caFile, ca, certificates),
      cert: parseFile(tls.certFile, cert, certificates),
      key: parseFile(tls.keyFile, key, privateKey),
      // Like Go, trust every certificate in the file, and not only the roots.
      allowPartialTrustChain: ca !== undefined,
    };
    const digest = builtin('node:crypto')!.hash('sha256', JSON.stringify(options));
    try {
      return { digest, secureContext: builtin('node:tls')!.createSecureContext(options) };
    } catch (error) {
      const problem = `is corrupt, or does not match the first certificate in ${tls.certFile}`;
      throw new Error(`the private key in ${tls.keyFile} ${problem}: ${(error as Error).message}`);
    }
  });
}

/** Parses the text of a file, if it is configured. An error names the file. */
function parseFile(
  path: string | undefined,
  text: string | undefined,
  parse: (text: string) => string,
): string | undefined {
  try {
    return text === undefined ? undefined : parse(text);
  } catch (error) {
    throw new Error(`${path}: ${(error as Error).message}`);
  }
}

/** Pins a path to the working directory, because another one may have other credentials. */
function absolute(path: string): string {
  const { isAbsolute, resolve } = builtin('node:path')!;
  return isAbsolute(path) ? path : `${resolve()}/${path}`; // `resolve(path)` misreads "link/.."
}

/**
 * Loads and parses the files, or throws. Returns a function that reads them again at each call, and
 * provides the parsed value. Files are often invalid for a moment while they are replaced, so that
 * function then only warns, and provides the previous value.
 */
function reloading<T>(
  { field, paths, maxBytes, warn }: Files,
  parse: (texts: Texts) => T,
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

  let latest: { content: string; value: T } | undefined;
  const parseIfChanged = (texts: Texts): void => {
    const content = texts.join();
    if (latest?.content !== content) {
      latest = { content, value: parse(texts) };
    }
  };

  let absolutePaths: Files['paths'];
  try {
    absolutePaths = paths.map((path) => path && absolute(path));
    const reloadable = paths.every((path) => !path || fs.statSync(path).isFile());
    // One pipe can have both the certificate and the key.
    const texts = new Map<string | undefined, string>();
    for (const path of paths) {
      if (path && !texts.has(path)) {
        texts.set(path, readSmallFileSync(fs, path, maxBytes));
      }
    }
    parseIfChanged(paths.map((path) => texts.get(path)));
    if (!reloadable) {
      return async () => latest!.value; // another read of a pipe could hang
    }
  } catch (error) {
    throw invalid(error);
  }

  // Concurrent calls share one reload. This promise resolves when it ends, or after maxReadMs.
  let sharedReload: Promise<unknown> | undefined;
  const reload = (): Promise<void> => {
    const reads = absolutePaths.map((path) =>
      path ? readSmallFile(fs, path, maxBytes) : undefined,
    );
    return Promise.all(reads)
      .then(parseIfChanged)
      .catch((error) => warn(invalid(error)))
      .finally(() => {
        sharedReload = undefined;
      });
  };

  return async () => {
    sharedReload ??= settled(reload(), timeoutSignal(maxReadMs));
    await sharedReload;
    return latest!.value;
  };
}
