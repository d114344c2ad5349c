// Reads the LEASENODE_* variables by the rules of the CLI: see "Empty and damaged values" in
// docs/reference/cli.md. A value that a file or a template has damaged could turn off TLS or the
// cluster's pin, so it is an error. Nothing is repaired, because the user may mean it.

import { listItems } from './addresses.js';
import { checkClusterId } from './check.js';
import { InvalidError } from './errors.js';
import { nodeProcess } from './node.js';

/** The same as in internal/base/setting, where `\s` is ASCII. */
const damages: [pattern: RegExp, problem: string][] = [
  [/\p{Cc}$/u, 'ends with a control character, as from a file with CRLF line endings'],
  [/\ufeff/, 'has a byte order mark'],
  [/^["'“‘]|\/"[^/]*"(\/|$)/, "has quotes, which files such as Docker's --env-file keep"],
  [/[\t\n\f\r ]#|^#[\t\n\f\r ]/, 'has a comment, which an environment file keeps'],
  [/^[\t\n\f\r\p{Zs}]|\p{Zs}$/u, 'begins or ends with white space'],
  [
    /\$\{\w|\$\(\w+\)|^~\/|(^|\/)\$[A-Z_][A-Z0-9_]*(\/|$)/,
    'has a variable or ~ that was not expanded',
  ],
];

const unitsMs: Record<string, number> = {
  ns: 1e-6,
  us: 1e-3,
  '\u00b5s': 1e-3,
  '\u03bcs': 1e-3,
  ms: 1,
  s: 1000,
  m: 60_000,
  h: 3_600_000,
};
const maxTimerMs = 2 ** 31 - 1;

/** Returns LEASENODE_ENDPOINTS, as a list. */
export function endpointsVariable(): string[] | undefined {
  const name = 'LEASENODE_ENDPOINTS';
  const list = lookUp(name);
  if (list === undefined) {
    return undefined;
  }
  const items = listItems(list); // line endings and spaces only separate those
  checkValue(name, items.join(' '));
  return items;
}

/** Returns LEASENODE_CLUSTER_ID. No damaged ID is valid, so LEASENODE_LITERAL does not matter. */
export function clusterIdVariable(): string | undefined {
  const name = 'LEASENODE_CLUSTER_ID';
  const id = lookUp(name);
  return id === undefined ? undefined : checkClusterId(id, name);
}

/** Returns LEASENODE_TIMEOUT, which has Go's syntax, in milliseconds. */
export function timeoutVariable(): number | undefined {
  const name = 'LEASENODE_TIMEOUT';
  const text = variable(name);
  if (text === undefined) {
    return undefined;
  }
  let ms = 0;
  const rest = text.replace(/^\+/, '').replace(/(\d+\.?\d*|\.\d+)([^\d.]+)/gy, (_, count, unit) => {
    ms += Number(count) * (unitsMs[unit] ?? NaN);
    return '';
  });
  if (rest !== '' || !(ms > 0)) {
    throw new InvalidError(
      name,
      `is ${JSON.stringify(text)}`,
      'a positive duration such as 500ms or 1m30s',
    );
  }
  return Math.min(ms, maxTimerMs);
}

/** Returns a variable, or undefined if it is not set. Throws if it is empty or damaged. */
export function variable(name: string): string | undefined {
  const value = lookUp(name);
  if (value !== undefined) {
    checkValue(name, value);
  }
  return value;
}

/** Throws for a variable that was meant, but has a damaged name. */
function lookUp(name: string): string | undefined {
  const { env = {} } = nodeProcess();
  if (env[name] !== undefined) {
    return env[name];
  }
  const misnamed = Object.keys(env).find(
    (other) =>
      other !== name && other.replace(/^[\ufeff \t]*(export )?|[\ufeff \t]+$/g, '') === name,
  );
  if (misnamed) {
    throw new InvalidError(
      name,
      `is misnamed as ${quote(misnamed)}`,
      'named exactly, in a file without a byte order mark',
    );
  }
  return undefined;
}

function checkValue(name: string, value: string): void {
  const literal = isLiteral();
  if (value === '') {
    throw new InvalidError(name, 'is empty', 'given a value, or unset');
  }
  const [, problem] = damages.find(([pattern]) => pattern.test(value)) ?? [];
  if (problem && !literal) {
    const shown = value.includes('@') ? '' : `${quote(value)} `; // it may have a password
    throw new InvalidError(
      name,
      `${shown}${problem}`,
      'the value alone, unless LEASENODE_LITERAL is true',
    );
  }
}

/** Reports whether the user means all values as they are. */
function isLiteral(): boolean {
  const name = 'LEASENODE_LITERAL';
  const value = lookUp(name) ?? 'false';
  const isTrue = ['1', 't', 'T', 'true', 'True', 'TRUE'].includes(value);
  if (!isTrue && !['0', 'f', 'F', 'false', 'False', 'FALSE'].includes(value)) {
    throw new InvalidError(name, `is ${quote(value)}`, 'true or false');
  }
  return isTrue;
}

function quote(text: string): string {
  return JSON.stringify(text).replaceAll('\ufeff', '\\ufeff');
}
