package fleet

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasenode/leasenode/internal/base/wakeup"
)

const pollInterval = 100 * time.Millisecond

// owner stands for one process that holds keys, with a client of its own. owner.go implements it for leasenode and
// owner_etcd.go for etcd. An owner updates the counters of its fleet, and calls [fleet.requeue] for each key
// that it loses.
type owner interface {
	// acquire acquires key, and keeps it alive until Close.
	acquire(ctx context.Context, key string) error
	Close() error
}

// claim is a key that an owner wants.
type claim struct {
	owner owner
	key   string
}

// fleet generates the load: a set of owners that together try to hold a given number of keys. The scenario sets
// that number, and watches the counters to see how the system copes.
type fleet struct {
	prefix string // of all its keys
	owners []owner
	// offered is how many keys the owners try to hold, and held is how many they hold now.
	offered, held atomic.Int64
	// fences counts the times that a key stopped being held; rejections, the acquires that were
	// rejected because of load.
	fences, rejections atomic.Int64
	// excused is the number of fences that [fleet.collapsed] ignores. [trial.fill] sets it for etcd, which may
	// lose leases before the measurement begins.
	excused atomic.Int64
	// failure is the latest error of an acquire.
	failure atomic.Pointer[error]

	mu      sync.Mutex
	issued  int64   // how many distinct keys next has handed out
	retries []claim // keys that were lost, or whose acquire failed
}

// run acquires keys until ctx ends, with at most callers acquires in progress. It retries those that fail.
func (f *fleet) run(ctx context.Context, callers int) {
	claims := make(chan claim, callers)
	var wg sync.WaitGroup
	for range callers {
		wg.Go(func() {
			for c := range claims {
				if err := c.owner.acquire(ctx, c.key); err != nil {
					f.failure.Store(&err)
					wakeup.Sleep(ctx, pollInterval)
					f.requeue(c)
				}
			}
		})
	}

	for ctx.Err() == nil {
		if c, ok := f.next(); ok {
			claims <- c
		} else {
			wakeup.Sleep(ctx, pollInterval)
		}
	}
	close(claims)
	wg.Wait()
}

// next takes a key to acquire: one to retry, or else a new one if fewer than offered have been issued.
func (f *fleet) next() (c claim, ok bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if len(f.retries) > 0 {
		c = f.retries[0]
		f.retries = f.retries[1:]
		return c, true
	}
	if f.issued >= f.offered.Load() {
		return c, false
	}
	f.issued++
	return claim{f.owners[int(f.issued)%len(f.owners)], f.key(f.issued)}, true
}

// key returns the name of key number n, from 1.
func (f *fleet) key(n int64) string {
	// Knuth's multiplicative hash scatters consecutive numbers over the key space. The factor is odd, so no two
	// numbers get the same name.
	const scatter = 2654435761
	return fmt.Sprintf("%s%08x", f.prefix, uint32(n)*scatter)
}

func (f *fleet) requeue(c claim) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.retries = append(f.retries, c)
}

// countFence records that a key has stopped being held.
func (f *fleet) countFence() {
	f.held.Add(-1)
	f.fences.Add(1)
}

func (f *fleet) full() bool { return f.held.Load() >= f.offered.Load() }

// collapsed reports whether the system has failed to keep the leases alive, which ends a trial. The threshold is
// one fence for every ten keys that are held.
func (f *fleet) collapsed() bool { return f.fences.Load()-f.excused.Load() > f.held.Load()/10 }
