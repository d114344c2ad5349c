import type { AcquireRequest } from './acquirerequest.js';
import { HeldError, LeaseError, isUnserved } from './errors.js';
import type { Poll, PollLedger } from './ledger.js';
import { Limit } from './limit.js';
import type { PollBudget } from './pollbudget.js';
import { realTime } from './realtime.js';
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
  /** Learns the outcomes, which decide whether the next poll is free. */
  budget: PollBudget;
  /** Numbers the polls, and knows which are "expected": not yet passed to `onOutcome`. */
  ledger: PollLedger;
  /** Cancels the open polls. */
  signal: AbortSignal;
  /** Called twice for a poll that becomes overdue and then gets a response after all. */
  onOutcome: (outcome: Result | LeaseError, poll: Poll) => void;
}

interface SentPoll {
  number: number;
  node: string;
  /** When it was sent, by `realTime.now()`. */
  began: number;
  /** How long it has asked to stay queued. */
  queueMs: number;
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
  /** By node: when its latest overdue poll was sent. A response that the key is held clears it. */
  readonly #unansweredAt = new Map<string, number>();

  constructor(transport: Transport, request: AcquireRequest, options: PollerOptions) {
    this.#transport = transport;
    this.#request = request;
    this.#options = options;
  }

  /** Sends a poll that stays queued for `queueMs`. */
  async send(queueMs: number): Promise<void> {
    const { ttlMs, budget, ledger, signal } = this.#options;
    const { endpoints, connections, hedges } = this.#transport;
    const node = endpoints.current;
    const number = ledger.add(node);
    const poll: SentPoll = { number, node, began: realTime.now(), queueMs };
    const request = { ...this.#request, body: this.#request.pollBody(queueMs) };
    const timeoutMs = Math.min(maxPollTimeoutMs, Math.max(minPollTimeoutMs, ttlMs));
    const limit = new Limit(queueMs + timeoutMs, signal);

    // If the wait is back at a node that was silent, the pool's connections may be dead.
    const wasSilent = (this.#unansweredAt.get(node) ?? -Infinity) > connections.replacedAt;

    // Report an overdue poll as failed, so that the wait sends its next poll to another node.
    const toleratedLatencyMs = Math.max(pollHedgeMs, hedges.delay());
    const overdueTimer = realTime.setTimeout(() => {
      const error = noResponseError(request, node, 'no response yet');
      this.#unansweredAt.set(node, poll.began);
      budget.record(number, error, { overdue: true });
      this.#deliver(poll, error);
    }, queueMs + toleratedLatencyMs);

    const attempt = { ...request, paid: budget.paid, fresh: budget.paid && wasSilent };
    const sending = this.#transport.send(node, attempt, limit.signal);
    // `longRead` shortens `limit` if the connection turns out to be dead.
    const outcome = await connections.longRead(limit, sending).catch((error: LeaseError) => error);
    realTime.clearTimeout(overdueTimer);
    this.#onEnded(poll, outcome);
  }

  #onEnded(poll: SentPoll, outcome: Result | LeaseError): void {
    const { budget, ledger } = this.#options;
    const wasOverdue = !ledger.isExpected(poll.number);
    const error = outcome instanceof LeaseError ? outcome : undefined;
    budget.record(poll.number, error, { overdue: wasOverdue });
    if (error instanceof HeldError) {
      this.#unansweredAt.clear();
    }

    if (wasOverdue) {
      if (isUnserved(outcome)) {
        return; // it has already been reported as failed
      }
      // The node was only slow. Record its latency, so that later polls become overdue later.
      this.#transport.hedges.observe(realTime.now() - poll.began - poll.queueMs);
    }
    this.#deliver(poll, outcome);
  }

  #deliver({ number, node, began, queueMs }: SentPoll, outcome: Result | LeaseError): void {
    const { ledger, onOutcome } = this.#options;
    ledger.stopExpecting(number);
    const endedEarly = realTime.now() - began < queueMs / 2;
    onOutcome(outcome, { number, node, endedEarly });
  }
}
