package client

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/client/v3/concurrency"

	"github.com/leasenode/leasenode/bench/internal/measure"
)

// EtcdWaiters are the callers of the handoff workload, in which one lock passes from caller to caller. etcd's
// mutex needs a [concurrency.Session] for each of them.
type EtcdWaiters struct {
	etcd     *Etcd
	sessions []*concurrency.Session
}

// Waiters creates n waiters. Closing e closes their sessions.
func (e *Etcd) Waiters(ctx context.Context, n int) (*EtcdWaiters, error) {
	const maxCreators = 64 // concurrent ones
	creators := min(n, maxCreators)
	sessions, err := createAll(ctx, creators, n, func(ctx context.Context, caller int) (*concurrency.Session, error) {
		granted, err := e.clientOf(caller).Grant(ctx, int64(ttl/time.Second))
		if err != nil {
			return nil, err
		}
		return concurrency.NewSession(e.clientOf(caller), concurrency.WithLease(granted.ID))
	})
	if err != nil {
		return nil, fmt.Errorf("create %d waiters: %w", n, err)
	}
	return &EtcdWaiters{etcd: e, sessions: sessions}, nil
}

// Handoff makes all callers contend for one mutex. Use a new call for each load, because a canceled
// caller may still hold the mutex.
func (w *EtcdWaiters) Handoff() measure.Call {
	prefix := w.etcd.keys.next()
	mutexes := make([]*concurrency.Mutex, len(w.sessions))
	for i, session := range w.sessions {
		mutexes[i] = concurrency.NewMutex(session, prefix+"/")
	}
	var holders atomic.Int64
	return func(ctx context.Context, caller int) error {
		mutex := mutexes[caller]
		if err := mutex.Lock(ctx); err != nil {
			return err
		}
		// Check that no other caller has the mutex, and pass it on immediately.
		var err error
		concurrent := holders.Add(1)
		if concurrent != 1 {
			err = errTwoHolders
		}
		holders.Add(-1)
		return errors.Join(err, mutex.Unlock(context.WithoutCancel(ctx)))
	}
}
