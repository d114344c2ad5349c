package holder

import (
	"context"
	"sync"

	"github.com/leasenode/leasenode/holder/internal/core"
)

// lifecycle has a context for each of the three stages in which a holder stops.
type lifecycle struct {
	// openCtx is for acquires and work functions. It ends when Shutdown or Close begins.
	openCtx    context.Context
	cancelOpen context.CancelFunc
	// lifetime is for renewals. It ends when Close begins.
	lifetime       context.Context
	cancelLifetime context.CancelFunc
	// cleanupCtx is for freeing the keys of canceled calls. Close cancels it last, under the holder's mutex.
	cleanupCtx     context.Context
	cancelCleanups context.CancelFunc

	wg sync.WaitGroup // renewLoop, its requests, and cleanups
}

func (lc *lifecycle) begin() {
	lc.openCtx, lc.cancelOpen = context.WithCancel(context.Background())
	lc.lifetime, lc.cancelLifetime = context.WithCancel(context.Background())
	lc.cleanupCtx, lc.cancelCleanups = context.WithCancel(context.Background())
}

// whileOpen returns a child of ctx that Shutdown and Close cancel.
func (lc *lifecycle) whileOpen(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	if lc.openCtx.Err() != nil {
		cancel(errClosed)
	}
	unbind := context.AfterFunc(lc.openCtx, func() { cancel(errClosed) })
	return ctx, func() {
		unbind()
		cancel(nil)
	}
}

// Close immediately ends all leases locally without releasing them, so other processes must wait
// for them to expire. Prefer [Holder.Shutdown], which releases them. A [Holder.Run] in progress
// still releases its lease when its work returns.
//
// Close returns once the holder's goroutines have exited. It does not wait for work functions. It
// waits at most a second to free the keys of canceled acquires and releases, and another for a
// blocked [Config.Logger]. Further calls only flush the log.
func (h *Holder) Close() {
	ctx, cancel := context.WithTimeout(context.Background(), cleanupGrace)
	defer cancel()
	h.close(ctx)
	h.log.Flush()
}

// close is Close without flushing the log. It waits for cleanups until ctx ends.
func (h *Holder) close(ctx context.Context) {
	h.step(func(c *core.Core) {
		h.closed = true
		if n := c.Active(); n > 0 {
			h.log.Warn("closed without releasing leases; they will expire", "leases", n)
		}
		c.Close()
		h.releaseRetries.dropAll()
	})

	h.cancelOpen()
	h.cancelLifetime()
	h.finishCleanups(ctx)
	h.wg.Wait()

	cancelWarning := h.warnIfBlocked("still waiting for OnChange to return; it must not close the holder")
	defer cancelWarning()
	h.changes.close()
}
