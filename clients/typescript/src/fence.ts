import type { FencedError } from './errors.js';
import type { Warnings } from './warnings.js';

/** Fence records why a lease is not held, and notifies the work that runs under the lease. */
export class Fence {
  #error: FencedError | undefined;
  /** An abort cannot be undone, so a lease that resumes gets a new controller. */
  #controller: AbortController | undefined;
  /** Called when the lease is fenced, and after each outcome of a renewal. */
  #observer: (() => void) | undefined;

  /** Why the lease is not held; undefined while it is. */
  get error(): FencedError | undefined {
    return this.#error;
  }

  /** A fence is temporary if the lease has only passed its deadline, so a renewal can lift it. */
  get state(): 'none' | 'temporary' | 'final' {
    if (!this.#error) {
      return 'none';
    }
    return this.#error.fenceReason === 'lease_expired_locally' ? 'temporary' : 'final';
  }

  /** A signal that is aborted when the lease is fenced. It is created on first use. */
  get signal(): AbortSignal {
    const resumed = !this.#error && this.#controller?.signal.aborted;
    if (!this.#controller || resumed) {
      this.#controller = new AbortController();
      if (this.#error) {
        this.#controller.abort(this.#error);
      }
    }
    return this.#controller.signal;
  }

  /** Fences the lease. It logs a warning, unless the application has ended the lease itself. */
  raise(error: FencedError, warnings: Warnings): void {
    this.#error = error;
    if (error.fenceReason === 'lease_expired_locally' || error.fenceReason === 'lease_lost') {
      warnings.fenced(error);
    }
    this.notifyObserver();
    this.#controller?.abort(this.#error);
  }

  /** Resumes the lease after a temporary fence. */
  lift(): void {
    this.#error = undefined;
  }

  setObserver(observer: (() => void) | undefined): void {
    this.#observer = observer;
  }

  notifyObserver(): void {
    this.#observer?.();
  }
}
