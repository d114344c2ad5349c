import type { AcquireRequest } from './acquirerequest.js';
import type { PollBudget } from './budget.js';
import { HeldError, isUnserved, type LeaseError } from './errors.js';
import type { Poll, PollLedger } from './ledger.js';
import { Limit } from './limit.js';
import { pollHedgeMs } from './retry.js';
import type { Transport } from './transport.js';
import type { Result } from './types.js';
import { noResponseError } from './unanswered.js';

/**
 * When a poll's time in the queue is over, the client waits one more TTL for its response, within
 * these bounds. A grant that took longer than a TTL to arrive would have expired.
 */
const minPollTimeoutMs = 2000;
const maxPollTimeoutMs = 30_000;

interface PollerOptions {
  ttlMs: number;
  /** Tracks the open polls, to limit how many pile up at a slow leader. */
  budget: PollBudget;
  /** Numbers the polls, and knows which are "expected": not yet passed to `onOutcome`. */
  ledger: PollLedger;
  /** Cancels the open polls. */
  signal: AbortSignal;
  /** Called twice for a poll that becomes overdue and then gets a response after all. */
  onOutcome: (outcome: Result | LeaseError, poll: Poll) => void;
}

/**
 * Poller sends the polls of a wait: acquires that the leader keeps in the key's queue for a short
 * time. With a TTL of 8 s, a poll of 2 s that gets no response has this timeline:
 *
 *      0 s  It is sent.
 *      2 s  Its time in the queue is over, so the leader should respond.
 *      3 s  It is "overdue", and reported as failed. It stays open, because a grant may still come.
 *     10 s  It is canceled.
 *
 * If responses are usually slow, a poll becomes overdue later than in this example.
 */
export class Poller {
  readonly #transport: Transport;
  readonly #request: AcquireRequest;
  readonly #options: PollerOptions;

  constructor(transport: Transport, request: AcquireRequest, options: PollerOptions) {
    this.#transport = transport;
    this.#request = request;
    this.#options = options;
  }

  /** Sends a poll that stays queued for `queueMs`. */
  async send(queueMs: number): Promise<void> {
    const { ttlMs, budget, ledger, signal, onOutcome } = this.#options;
    const node = this.#transport.endpoints.current;
    const number = ledger.add(node);
    const began = performance.now();
    const request = { ...this.#request, body: this.#request.pollBody(queueMs) };
    const timeoutMs = Math.min(maxPollTimeoutMs, Math.max(minPollTimeoutMs, ttlMs));
    const limit = new Limit(queueMs + timeoutMs, signal);
    const { connections, hedges } = this.#transport;
    // If an earlier poll is overdue, the pooled connections may be dead. This poll then uses a new
    // (`fresh`) connection, unless the pool has been replaced since.
    const fresh = budget.isOverdueSince(connections.replacedAt);
    const deliver = (outcome: Result | LeaseError): void => {
      ledger.stopExpecting(number);
      const endedEarly = performance.now() - began < queueMs / 2;
      onOutcome(outcome, { number, node, endedEarly });
    };

    // Report an overdue poll as failed, so that the wait sends its next poll to another node.
    const overdueMs = queueMs + Math.max(pollHedgeMs, hedges.delay());
    const overdueTimer = setTimeout(() => {
      budget.overdue(number);
      deliver(noResponseError(request, node, 'no response yet'));
    }, overdueMs);

    budget.sent(number, { node, endsAt: began + queueMs });
    const sending = this.#transport.send(node, { ...request, fresh }, limit.signal);
    // `longRead` shortens `limit` if the connection turns out to be dead.
    const outcome = await connections.longRead(limit, sending).catch((error: LeaseError) => error);

    clearTimeout(overdueTimer);
    budget.ended(number, { held: outcome instanceof HeldError });
    const wasOverdue = !ledger.isExpected(number); // the timer has already called deliver()
    if (!wasOverdue) {
      deliver(outcome);
    } else if (!isUnserved(outcome)) {
      // The node has responded after all, so it was only slow. Record its latency, which raises
      // `hedges.delay()`, so that later polls get more time before they are overdue.
      hedges.observe(performance.now() - began - queueMs);
      deliver(outcome);
    }
  }
}
