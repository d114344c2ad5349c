import { FencedError } from './errors.js';

/** Limits the search, because causes can form a cycle. */
const maxDepth = 8;

/**
 * Reports whether `error` says only that work has obeyed the end of its holder, which aborts
 * signals with one of `reasons`, and fences leases. Node.js either throws the reason, as `fetch`
 * does, or an AbortError with it as the cause. Some libraries omit that cause.
 */
export function isCancellation(error: unknown, reasons: readonly unknown[], depth = 0): boolean {
  if (reasons.includes(error)) {
    return true;
  }
  if (typeof error !== 'object' || error === null || depth === maxDepth) {
    return false;
  }
  const isCanceled = (inner: unknown): boolean => isCancellation(inner, reasons, depth + 1);
  const { name, cause, errors } = error as Partial<AggregateError>;
  if (Array.isArray(errors) && errors.length > 0) {
    return errors.every(isCanceled);
  }
  if (cause !== undefined) {
    return isCanceled(cause);
  }
  const fencedOnPurpose =
    error instanceof FencedError && ['closed', 'released'].includes(error.fenceCause);
  return fencedOnPurpose || name === 'AbortError';
}
