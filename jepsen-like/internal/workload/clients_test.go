package workload_test

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/jepsen-like/internal/workload"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// runClients runs clients against store in virtual time, and returns their operations.
func runClients(t *testing.T, store workload.Store, seed uint64) []history.Op {
	recorder := history.NewRecorder(nil)
	ctx, cancel := context.WithTimeout(t.Context(), testsize.Pick(30*time.Second, 12*time.Second))
	defer cancel()
	workload.Clients(ctx, workload.ClientOptions{
		Seed: seed, Clients: 4, Keys: 3, Prefix: "p/", Now: sinceNow(), Rotate: 10 * time.Second, Sink: recorder,
		Endpoints: []workload.Endpoint{{Node: "n1", Store: store}, {Node: "n2", Store: store}},
	})
	return recorder.Run().Ops
}

func TestClientsSendEveryKind(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ops := runClients(t, leasetest.NewMemory(lease.NewSystemClock()), 1)
		seen := map[string]int{}
		for _, op := range ops {
			require.NotZero(t, op.ID)
			require.NotEmpty(t, op.Node)
			require.Equal(t, 1, op.Attempts)
			require.GreaterOrEqual(t, op.Return, op.Call)
			require.NotEqual(t, history.Unknown, op.Outcome)
			seen[fmt.Sprint(op.Kind, " ", op.Outcome)]++
			if op.Kind == history.Acquire && op.Outcome == history.OK && !op.Changed {
				// An acquire that succeeds without a change has repeated the request ID of the current grant.
				seen["retried"]++
			}
			if op.Kind == history.Acquire {
				require.NotEmpty(t, op.RequestID)
				require.GreaterOrEqual(t, op.TTL, 300*time.Millisecond)
				require.LessOrEqual(t, op.TTL, 5*time.Second)
			}
			if op.Owner != "" && op.Owner != op.Client {
				seen["other owner"]++
			}
		}
		for _, want := range []string{
			"acquire ok", "acquire held", "acquire lost", "renew ok", "renew lost", "release ok", "release lost",
			"forget ok", "forget lost", "get ok", "get-stale ok", "retried", "other owner",
		} {
			if seen[want] == 0 {
				t.Errorf("of %d operations none is %q: %v", len(ops), want, seen)
			}
		}
	})
}

func TestClientsMostlyRenewAndReleaseWhatTheyHold(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		sent, succeeded := map[history.Kind]int{}, map[history.Kind]int{}
		for _, op := range runClients(t, leasetest.NewMemory(lease.NewSystemClock()), 1) {
			sent[op.Kind]++
			if op.Outcome == history.OK {
				succeeded[op.Kind]++
			}
		}
		for _, kind := range []history.Kind{history.Renew, history.Release} {
			require.Greater(t, succeeded[kind], sent[kind]/2, "%s, of %d", kind, sent[kind])
		}
		require.Less(t, succeeded[history.Release], succeeded[history.Acquire]*3/4, "too few leases were left to expire")
	})
}

func TestClientsAreDeterministic(t *testing.T) {
	requests := func(seed uint64) (keys map[string][]string) {
		keys = map[string][]string{}
		synctest.Test(t, func(t *testing.T) {
			for _, op := range runClients(t, leasetest.NewMemory(lease.NewSystemClock()), seed) {
				keys[op.Client] = append(keys[op.Client], fmt.Sprint(op.Kind, op.Key, op.Owner, op.Node, op.TTL > 0))
			}
		})
		return keys
	}
	first := requests(5)
	if !reflect.DeepEqual(first, requests(5)) {
		t.Error("the same seed produced different requests")
	}
	if reflect.DeepEqual(first, requests(6)) {
		t.Error("different seeds produced the same requests")
	}
}

// flakyStore applies every acquire, but loses the response to every third.
type flakyStore struct {
	workload.Store
	mu    sync.Mutex
	calls int
}

func (s *flakyStore) Acquire(ctx context.Context, req lease.AcquireRequest) (lease.Result, error) {
	s.mu.Lock()
	s.calls++
	n := s.calls
	s.mu.Unlock()
	result, err := s.Store.Acquire(ctx, req)
	if n%3 == 0 {
		return lease.Result{}, fmt.Errorf("gone: %w", lease.ErrOutcomeUnknown)
	}
	return result, err
}

func TestUnknownAcquireIsRetried(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ops := runClients(t, &flakyStore{Store: leasetest.NewMemory(lease.NewSystemClock())}, 2)
		unknown, retried := map[string]bool{}, 0
		for _, op := range ops {
			if op.Outcome == history.Unknown {
				unknown[op.RequestID] = true
			} else if unknown[op.RequestID] && op.Kind == history.Acquire {
				retried++
			}
		}
		if len(unknown) < 10 || retried < 5 {
			t.Errorf("%d unknown outcomes, %d retried, want at least 10 and 5", len(unknown), retried)
		}
	})
}

// failingStore returns err from every call.
type failingStore struct{ err error }

func (f failingStore) Acquire(context.Context, lease.AcquireRequest) (lease.Result, error) {
	return lease.Result{}, f.err
}

func (f failingStore) Renew(context.Context, lease.RenewRequest) (lease.Result, error) {
	return lease.Result{}, f.err
}

func (f failingStore) Release(context.Context, lease.ReleaseRequest) (lease.Result, error) {
	return lease.Result{}, f.err
}

func (f failingStore) Forget(context.Context, lease.ForgetRequest) (lease.Result, error) {
	return lease.Result{}, f.err
}

func (f failingStore) Get(context.Context, lease.GetRequest) (lease.Result, error) {
	return lease.Result{}, f.err
}

// Each error of the store is recorded as the matching outcome. A failed read is always Unavailable.
func TestOutcomes(t *testing.T) {
	record := lease.Record{Key: "k", Owner: "o", Epoch: 3}
	for _, c := range []struct {
		err  error
		want history.Outcome
	}{
		{&lease.HeldError{Record: record, Remaining: time.Second}, history.Held},
		{fmt.Errorf("at n1: %w", &lease.LostError{Record: record, Remaining: time.Second}), history.Lost},
		{&lease.InvalidError{}, history.Invalid},
		{&lease.ExhaustedError{Key: "k"}, history.Exhausted},
		{lease.ErrUnavailable, history.Unavailable},
		{lease.ErrOutcomeUnknown, history.Unknown},
		{errors.New("something else"), history.Unknown},
	} {
		synctest.Test(t, func(t *testing.T) {
			for _, op := range runClients(t, failingStore{c.err}, 3) {
				want := c.want
				if op.Kind == history.Get || op.Kind == history.GetStale {
					want = history.Unavailable
				}
				// Only these two errors carry the record and its remaining time, which must then be recorded too.
				hasRecord := want == history.Held || want == history.Lost
				if op.Outcome != want || op.Error == "" || hasRecord != (op.Record.Epoch == 3 && op.Remaining == time.Second) {
					t.Fatalf("store error %v was recorded as %+v, want outcome %v", c.err, op, want)
				}
			}
		})
	}
}

// slowStore delays reads, and returns ErrUnavailable if they are canceled.
type slowStore struct{ workload.Store }

func (s slowStore) Get(ctx context.Context, _ lease.GetRequest) (lease.Result, error) {
	select {
	case <-time.After(700 * time.Millisecond):
		return lease.Result{}, nil
	case <-ctx.Done():
		return lease.Result{}, lease.ErrUnavailable
	}
}

// Operations in flight at the end of a run complete, so their outcomes are known.
func TestClientsWaitForResponses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, op := range runClients(t, slowStore{leasetest.NewMemory(lease.NewSystemClock())}, 4) {
			if op.Outcome == history.Unavailable {
				t.Fatalf("operation = %+v, want it to complete", op)
			}
		}
	})
}

func TestDirectDoesNotRetry(t *testing.T) {
	store, err := workload.NewDirect("127.0.0.1:1", nil) // no listener
	require.NoError(t, err)
	defer store.Close()
	ctx, cancel := context.WithTimeout(t.Context(), polltest.Limit())
	defer cancel()
	_, err = store.Acquire(ctx, lease.AcquireRequest{Key: "k", Owner: "o", TTL: time.Second})
	if !errors.Is(err, lease.ErrUnavailable) {
		t.Errorf("Acquire() = %v, want ErrUnavailable", err)
	}
	if _, err := store.Get(ctx, lease.GetRequest{Key: "k"}); !errors.Is(err, lease.ErrUnavailable) {
		t.Errorf("Get() = %v, want ErrUnavailable", err)
	}
	require.NoError(t, ctx.Err(), "the calls must not retry until their deadline")
	if _, err := store.Renew(ctx, lease.RenewRequest{TTL: time.Nanosecond}); !errors.As(err, new(*lease.InvalidError)) {
		t.Errorf("Renew() = %v, want InvalidError", err)
	}
}
