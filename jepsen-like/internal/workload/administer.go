package workload

import (
	"cmp"
	"context"
	"math/rand/v2"
	"time"

	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/lease"
)

// AdministerOptions configures [Administer].
type AdministerOptions struct {
	Seed uint64
	// Name distinguishes concurrent administrators. The default is "admin".
	Name string
	// Keys are those that holders contend for.
	Keys []string
	// Endpoints lists the nodes to call. Their stores must implement [Admin].
	Endpoints []Endpoint
	Now       func() time.Duration
	Sink      OpSink
}

const (
	// administerPause is the mean delay between operations.
	administerPause   = time.Second
	administerTimeout = time.Second
)

// Administer evicts holders, gracefully or immediately, and retires free keys until ctx is done. It
// does not record its reads, so that the history has only admin operations for holders' keys.
func Administer(ctx context.Context, o AdministerOptions) {
	random := rand.New(rand.NewPCG(o.Seed, adminStream))
	a := invoker{now: o.Now, timeout: administerTimeout, sink: o.Sink}
	retirements := []history.Kind{history.Retire, history.RetireWithFloor}
	evictions := []history.Kind{history.Evict, history.EvictNow}
	for wakeup.Sleep(ctx, around(random, administerPause)) {
		key := oneOf(random, o.Keys...)
		to := oneOf(random, o.Endpoints...)
		variant := random.IntN(2)

		readCtx, cancel := context.WithTimeout(ctx, administerTimeout)
		result, err := to.Store.Get(readCtx, lease.GetRequest{Key: key})
		cancel()
		if err != nil || result.Record.Epoch == 0 {
			continue
		}

		// Retire the key if it is free, and evict its owner otherwise.
		op := history.Op{Client: cmp.Or(o.Name, "admin"), Key: key, Kind: retirements[variant]}
		if result.Remaining > 0 {
			op.Kind = evictions[variant]
			op.Epoch = result.Record.Epoch
		}
		a.invoke(ctx, to, op)
	}
}
