// Arguments are validated before sending. Ignoring a misspelled `requestId`, for example, would
// make a retry unsafe.

import { InvalidError } from './errors.js';

const utf8 = new TextEncoder();

/** Rejects unknown options. */
export function checkNames<T extends object>(
  options: T,
  known: readonly (keyof T & string)[],
): void {
  if (typeof options !== 'object' || options === null) {
    throw new InvalidError('options', `are ${show(options)}`, `an object with ${known.join(', ')}`);
  }
  for (const name of Object.keys(options)) {
    if (!known.includes(name as keyof T & string)) {
      throw new InvalidError(name, 'is not a known option', `one of ${known.join(', ')}`);
    }
  }
}

/** Validates a string of 1 to `max` bytes without control characters. */
export function checkText(field: string, value: unknown, max: number): string {
  const limit = `a string of 1 to ${max} bytes without control characters`;
  if (typeof value !== 'string') {
    throw new InvalidError(field, `is ${show(value)}`, limit);
  }
  const bytes = utf8.encode(value).length;
  if (bytes < 1 || bytes > max) {
    throw new InvalidError(field, `has ${bytes} bytes`, limit);
  }
  if (/[\p{Cc}\p{Surrogate}]/u.test(value)) {
    throw new InvalidError(field, 'has a control character or an unpaired surrogate', limit);
  }
  return value;
}

export function checkKey(key: unknown): string {
  return checkText('key', key, 512);
}

export function checkPrefix(prefix: string): void {
  const limit = 'a string of at most 512 bytes';
  const bytes = utf8.encode(prefix).length;
  if (bytes > 512) {
    throw new InvalidError('prefix', `has ${bytes} bytes`, limit);
  }
  if (/\p{Surrogate}/u.test(prefix)) {
    throw new InvalidError('prefix', 'has an unpaired surrogate', limit);
  }
}

export function checkOwner(owner: unknown): string {
  const text = checkText('owner', owner, 256);
  if (text.trim() === '') {
    throw new InvalidError('owner', 'is blank', 'a string with a non-whitespace character');
  }
  return text;
}

export function checkClusterId(id: unknown, field = 'clusterId'): string {
  if (typeof id !== 'string' || !/^[\w-]{1,64}$/.test(id)) {
    throw new InvalidError(
      field,
      `is ${show(id)}`,
      '1 to 64 letters, digits, "_" or "-", as shown by "leasenode status"',
    );
  }
  return id;
}

const maxBigint = 2n ** 63n - 1n;

/**
 * Returns an epoch, an ID or a counter in wire format. Numbers are rejected because they lose
 * precision above 2^53.
 */
export function checkBigint(field: string, value: unknown, min: bigint): string {
  if (typeof value !== 'bigint' || value < min || value > maxBigint) {
    throw new InvalidError(field, `is ${show(value)}`, `a bigint from ${min}n to ${maxBigint}n`);
  }
  return String(value);
}

/** Returns a whole number of milliseconds. */
export function checkMs(field: string, value: unknown, min: number, max: number): number {
  const inRange = typeof value === 'number' && value >= min && value <= max;
  if (!inRange || !Number.isInteger(value)) {
    throw new InvalidError(
      field,
      `is ${show(value)}`,
      `a whole number of milliseconds from ${min} to ${max}`,
    );
  }
  return value;
}

export const maxTTLMs = 86_400_000;

export function checkTTL(ttlMs: unknown): number {
  return checkMs('ttlMs', ttlMs, 100, maxTTLMs);
}

/** Validates a timeout, which must fit a timer or be Infinity. */
export function checkTimeout(field: string, value: unknown): number {
  const fitsTimer = typeof value === 'number' && value >= 0 && value < 2 ** 31;
  if (!fitsTimer && value !== Infinity) {
    throw new InvalidError(
      field,
      `is ${show(value)}`,
      'a number of milliseconds below 2^31, or Infinity',
    );
  }
  return value as number;
}

/** Validates that all attributes are strings. The cluster checks their sizes. */
export function checkAttributes(attributes: unknown): Record<string, string> {
  const limit = 'an object of strings';
  if (typeof attributes !== 'object' || attributes === null || Array.isArray(attributes)) {
    throw new InvalidError('attributes', `are ${show(attributes)}`, limit);
  }
  for (const [name, value] of Object.entries(attributes)) {
    if (typeof value !== 'string') {
      throw new InvalidError(`attributes.${name}`, `is ${show(value)}`, 'a string');
    }
  }
  return { ...attributes } as Record<string, string>;
}

function show(value: unknown): string {
  switch (typeof value) {
    case 'string':
      return `the string ${JSON.stringify(value.slice(0, 80))}`;
    case 'bigint':
      return `${value}n`;
    case 'object':
    case 'function':
      return value === null ? 'null' : `of type ${typeof value}`;
    default:
      return String(value);
  }
}
