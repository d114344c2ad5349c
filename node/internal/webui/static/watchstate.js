// The states of a watch, each {kind, error}.
import { Rejection } from './api.js';
import { Silence } from './watchdog.js';

/** Nothing has failed, or the watch has caught up since. */
export const WORKING = { kind: 'working', error: null };

/** The node has ended the stream without an error. */
export const ENDED = { kind: 'ended', error: null };

/** Returns the state after an error. */
export function failedWith(error) {
  if (error instanceof Rejection) return { kind: 'rejected', error };
  if (error instanceof Silence) return { kind: 'silent', error };
  return { kind: 'unreachable', error };
}
