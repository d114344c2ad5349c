package workload

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/lease"
)

// ChurnOptions configure [Churn].
type ChurnOptions struct {
	Seed uint64
	// Prefix starts the names of the keys. A long one makes the state grow faster.
	Prefix string
	// Endpoints are the nodes to call. Their stores are [Admin]s.
	Endpoints []Endpoint
	Now       func() time.Duration
	Sink      OpSink
}

const (
	// churnKeys limits the keys of one round, and churnPause is the mean pause between rounds.
	churnKeys  = 12
	churnPause = time.Second
	// churnRetirers is the number of concurrent retire calls.
	churnRetirers = 2
)

// Churn keeps creating and deleting records, until ctx ends. Each round acquires new keys with the shortest
// TTL, and retires most keys of the previous round, in concurrent batches that overlap.
//
// The remaining keys are never written again. So if the cluster loses one, no later write hides the loss.
func Churn(ctx context.Context, o ChurnOptions) {
	random := rand.New(rand.NewPCG(o.Seed, churnStream))
	a := invoker{now: o.Now, timeout: defaultTimeout, sink: o.Sink}
	var keys []string
	for round := 1; wakeup.Sleep(ctx, around(random, churnPause)); round++ {
		var calls sync.WaitGroup

		// Each retirer takes about two thirds of the previous round's keys.
		for i := range churnRetirers {
			req := lease.RetireRequest{Mode: lease.RetireFree, By: fmt.Sprintf("retirer%d", i+1)}
			req.Keys = slices.DeleteFunc(slices.Clone(keys), func(string) bool { return random.IntN(3) == 0 })
			if to := oneOf(random, o.Endpoints...); len(req.Keys) > 0 {
				calls.Go(func() { a.retireBatch(ctx, to, req) })
			}
		}

		// Meanwhile, acquire this round's keys.
		keys = nil
		for i := range 1 + random.IntN(churnKeys) {
			name := fmt.Sprintf("churn%d", i+1)
			key := fmt.Sprintf("%s%d/%d", o.Prefix, i+1, round)
			op := history.Op{
				Client:    name,
				Kind:      history.Acquire,
				Key:       key,
				Owner:     name,
				TTL:       lease.MinTTL,
				RequestID: fmt.Sprintf("%s-%d", name, round),
			}
			to := oneOf(random, o.Endpoints...)
			calls.Go(func() { a.invoke(ctx, to, op) })
			keys = append(keys, key)
		}
		calls.Wait()
	}
}

// retireBatch sends one request, and records an operation for each of its keys.
func (a invoker) retireBatch(ctx context.Context, to Endpoint, req lease.RetireRequest) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), a.timeout)
	defer cancel()
	called := a.now()
	outcomes, err := to.Store.(Admin).Retire(ctx, req)
	returned := a.now()
	for i, key := range req.Keys {
		op := history.Op{
			ID:       a.sink.NextID(),
			Client:   req.By,
			Node:     to.Node,
			Kind:     history.Retire,
			Key:      key,
			Attempts: 1,
			Call:     called,
			Return:   returned,
		}
		outcome := lease.Outcome{Err: err}
		if err == nil {
			outcome = outcomes[i]
		}
		setOutcome(&op, outcome.Result, outcome.Err)
		a.sink.AddOp(op)
	}
}
