import { builtin } from './node.js';

type Done = (...result: unknown[]) => void;

/** Who waits for each open lookup. Like the threads that lookups occupy, it is one per process. */
const open = new Map<string, Done[]>();

/**
 * Is like `dns.lookup`, but joins an open lookup of the same name. Node.js runs only two lookups at
 * a time, and cannot cancel them. So two for a name that gets no answer would block all others.
 */
export function sharedLookup(host: string, options: object, done: Done): void {
  const key = JSON.stringify([host, options]);
  if (open.has(key)) {
    open.get(key)!.push(done);
    return;
  }
  const waiting = [done];
  builtin('node:dns')!.lookup(host, options, (...result) => {
    open.delete(key);
    waiting.forEach((waiter) => waiter(...result));
  });
  open.set(key, waiting); // not sooner, because the call can throw
}
