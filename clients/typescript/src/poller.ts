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
  budget: PollBudget;
  ledger: PollLedger;
  /** Cancels the open polls. */
  signal: AbortSignal;
  /** Called twice for a poll that becomes overdue and then gets a response after all. */
  onOutcome: (outcome: Result | LeaseError, poll: Poll) => void;
}

/**
 * Poller sends the polls of a wait: acquires that the leader keeps in the key's queue for a short
 * time. A poll is "overdue" if it has no response well after that time.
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

  /** Sends a poll that stays queued for `ms`. */
  async send(ms: number): Promise<void> {
    const { ttlMs, budget, ledger, signal, onOutcome } = this.#options;
    const node = this.#transport.endpoints.current;
    const number = ledger.add(node);
    const began = performance.now();
    const request = { ...this.#request, body: this.#request.pollBody(ms) };
    const timeoutMs = Math.min(maxPollTimeoutMs, Math.max(minPollTimeoutMs, ttlMs));
    const limit = new Limit(ms + timeoutMs, signal);
    const { connections, hedges } = this.#transport;
    // An overdue poll suggests that the pooled connections are dead. Bypass them (`fresh`), unless
    // they have been replaced since.
    const fresh = budget.isOverdueSince(connections.replacedAt);
    const deliver = (outcome: Result | LeaseError): void => {
      ledger.stopExpecting(number);
      onOutcome(outcome, { number, node, endedEarly: performance.now() - began < ms / 2 });
    };

    // An overdue poll counts as failed, so that the next goes elsewhere. It stays open: it may
    // carry the grant.
    const overdueMs = ms + Math.max(pollHedgeMs, hedges.delay());
    const overdueTimer = setTimeout(() => {
      budget.overdue(number);
      deliver(noResponseError(request, node, 'no response yet'));
    }, overdueMs);

    budget.sent(number, { node, endsAt: began + ms });
    const sending = this.#transport.send(node, { ...request, fresh }, limit.signal);
    const outcome = await connections.longRead(limit, sending).catch((error: LeaseError) => error);

    clearTimeout(overdueTimer);
    budget.ended(number, { held: outcome instanceof HeldError });
    const wasOverdue = !ledger.isExpected(number);
    if (!wasOverdue) {
      deliver(outcome);
    } else if (!isUnserved(outcome)) {
      // The poll was counted as failed, but its node was only slow. Record the latency, from which
      // `hedges.delay()` derives when later polls are overdue.
      hedges.observe(performance.now() - began - ms);
      deliver(outcome);
    }
  }
}
