// Reads PEM files by the same rules as a node. OpenSSL alone would skip some blocks silently.

import { builtin } from './node.js';

/** The part of a file from a BEGIN line to its END line. */
interface Block {
  label: string;
  line: number;
  encrypted: boolean;
  base64: string;
}

/** Returns a file's text without byte order marks, of which joined files can have several. */
export function plainText(text: string): string {
  if (text.includes('\0')) {
    throw new Error('the file is UTF-16 or binary: it must be text, saved as UTF-8');
  }
  return text.replaceAll('\ufeff', '');
}

/** Returns the certificates of a file as clean PEM. Throws unless every block is readable. */
export function certificates(text: string): string {
  const { X509Certificate } = builtin('node:crypto')!;
  let found = '';
  for (const block of splitBlocks(text)) {
    if (block.label === 'PKCS7') {
      const advice = 'convert it with "openssl pkcs7 -print_certs"';
      throw new Error(`line ${block.line}: PKCS #7 is not supported: ${advice}`);
    }
    if (block.label.endsWith('CERTIFICATE')) {
      try {
        new X509Certificate(format(block));
      } catch (error) {
        throw corrupt(block.line, `: ${(error as Error).message}`);
      }
      found += format(block);
    }
  }
  if (!found) {
    throw new Error('the file has no PEM certificate');
  }
  return found;
}

/** Like `certificates`, but returns the first private key, which must not be encrypted. */
export function privateKey(text: string): string {
  const key = splitBlocks(text).find((block) => block.label.endsWith('PRIVATE KEY'));
  if (!key) {
    throw new Error('the file has no PEM private key');
  }
  if (key.encrypted) {
    throw new Error('the key is encrypted: remove its passphrase with "openssl pkey"');
  }
  return format(key);
}

/** Returns all blocks. Ignores white space around lines, and lines that begin with "#". */
function splitBlocks(text: string): Block[] {
  const blocks: Block[] = [];
  let open: Block | undefined;
  for (const [index, untrimmed] of plainText(text).split('\n').entries()) {
    const line = untrimmed.trim();
    if (line.startsWith('#')) {
      continue;
    }
    const label = /^-----BEGIN ([^-]+)-----$/.exec(line)?.[1];
    if (!open && label) {
      open = { label, line: index + 1, encrypted: label.startsWith('ENCRYPTED'), base64: '' };
    } else if (open && line === `-----END ${open.label}-----`) {
      if (open.base64.length % 4 !== 0 || !/^[A-Za-z0-9+/]*={0,2}$/.test(open.base64)) {
        throw corrupt(open.line);
      }
      blocks.push(open);
      open = undefined;
    } else if (line.includes('-----BEGIN') || line.includes('END CERTIFICATE')) {
      throw corrupt(index + 1, ': BEGIN and END must come in pairs, each on a line of its own');
    } else if (open && line.includes(':')) {
      open.encrypted ||= line.includes('ENCRYPTED'); // a header
    } else if (open) {
      open.base64 += line.replace(/\s/g, '');
    }
  }
  if (open) {
    throw corrupt(open.line);
  }
  return blocks;
}

function corrupt(line: number, detail = ''): Error {
  return new Error(`line ${line}: truncated or corrupt PEM block${detail}`);
}

function format({ label, base64 }: Block): string {
  return `-----BEGIN ${label}-----\n${base64.replace(/.{1,64}/g, '$&\n')}-----END ${label}-----\n`;
}
