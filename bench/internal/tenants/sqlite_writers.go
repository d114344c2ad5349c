package tenants

import (
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/leasenode/leasenode/internal/base/wakeup"
)

// writers are clients that retry each write until it succeeds. They are safe for concurrent use.
type writers struct {
	service  *service
	rewrites <-chan time.Time // optional; each tick makes a write also rewrite 1 MB

	mu      sync.Mutex
	proxies []int // those that get requests, chosen at random
	// These need no lock after the last write has returned.
	longest          time.Duration // of any write, including its retries
	failed           int           // requests
	longestGap       time.Duration // between two acknowledged writes
	lastAcknowledged time.Time
}

func newWriters(s *service, proxies ...int) *writers { return &writers{service: s, proxies: proxies} }

// routeTo changes the proxies that get new requests, as a load balancer would.
func (w *writers) routeTo(proxies ...int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.proxies = proxies
}

// write adds rows to a tenant. It fails only if rows are lost, or ctx is done.
func (w *writers) write(ctx context.Context, tenant, rows int) error {
	began, rewrite := time.Now(), 0
	select {
	case <-w.rewrites:
		rewrite = rowsIn(1)
	default:
	}
	for {
		w.mu.Lock()
		proxy := w.proxies[rand.N(len(w.proxies))]
		w.mu.Unlock()
		_, err := w.service.query(ctx, query{proxy: proxy, tenant: tenant, insert: rows, rewrite: rewrite})

		w.mu.Lock()
		w.longest = max(w.longest, time.Since(began))
		if err != nil {
			w.failed++
		} else {
			w.longestGap = max(w.longestGap, time.Since(cmp.Or(w.lastAcknowledged, began)))
			w.lastAcknowledged = time.Now()
		}
		w.mu.Unlock()
		if err == nil || errors.Is(err, errLostRows) || ctx.Err() != nil {
			return err
		}
		w.service.trial.logf("tenant %d, proxy %d: %v", tenant, proxy, err)
		wakeup.Sleep(ctx, retryBackoff)
	}
}

// during calls disturb while each tenant gets one row after another, with a random pause of that mean between them.
//
// Each tenant's last write begins after disturb has returned, so that work left to the next request is measured too.
func (w *writers) during(ctx context.Context, tenants []int, pause time.Duration, disturb func() error) error {
	group, ctx := errgroup.WithContext(ctx)
	disturbing, stop := context.WithCancel(ctx)
	for _, tenant := range tenants {
		group.Go(func() error {
			for {
				last := disturbing.Err() != nil
				if err := w.write(ctx, tenant, 1); err != nil || last {
					return err
				}
				wakeup.Sleep(ctx, pause/2+rand.N(pause))
			}
		})
	}
	err := disturb()
	stop()
	return errors.Join(err, group.Wait())
}
