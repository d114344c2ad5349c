package fleet

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasenode/leasenode/bench/internal/sut"
)

const pollInterval = 100 * time.Millisecond

// owner is one holder with its own client. It keeps the counts of its fleet current, and requeues
// the keys that it loses.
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

// fleet is the load: owners that together try to hold the offered number of keys.
type fleet struct {
	prefix        string
	owners        []owner
	offered, held atomic.Int64
	// fences counts the times that a key stopped being held; rejections, the acquires that were
	// rejected because of load.
	fences, rejections atomic.Int64
	// excused is the number of fences that do not count towards a collapse.
	excused atomic.Int64
	// failure is the latest error of an acquire.
	failure atomic.Pointer[error]

	mu      sync.Mutex
	issued  int64
	retries []claim
}

// run acquires keys until ctx ends.
func (f *fleet) run(ctx context.Context, callers int) {
	claims := make(chan claim, callers)
	var wg sync.WaitGroup
	for range callers {
		wg.Go(func() {
			for c := range claims {
				if err := c.owner.acquire(ctx, c.key); err != nil {
					f.failure.Store(&err)
					sut.Sleep(ctx, pollInterval)
					f.requeue(c)
				}
			}
		})
	}

	for ctx.Err() == nil {
		if c, ok := f.next(); ok {
			claims <- c
		} else {
			sut.Sleep(ctx, pollInterval)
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

// key returns key number n, from 1. The odd factor scatters the keys of an owner over the key space,
// without collisions.
func (f *fleet) key(n int64) string { return fmt.Sprintf("%s%08x", f.prefix, uint32(n)*2654435761) }

func (f *fleet) requeue(c claim) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.retries = append(f.retries, c)
}

func (f *fleet) fenced() {
	f.held.Add(-1)
	f.fences.Add(1)
}

func (f *fleet) full() bool { return f.held.Load() >= f.offered.Load() }

// collapsed reports whether the fences exceed a tenth of the keys that are held.
func (f *fleet) collapsed() bool { return f.fences.Load()-f.excused.Load() > f.held.Load()/10 }
