package workload_test

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"sync"
	"testing"
	"time"

	"github.com/leasenode/leasenode/internal/test/bubble"
	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/jepsen-like/internal/workload"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// clientsFor runs clients against store for a while of the bubble's time.
func clientsFor(t *testing.T, store workload.Store, seed uint64) []history.Op {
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
	bubble.Test(t, func(t *testing.T) {
		ops := clientsFor(t, leasetest.NewMemory(lease.NewSystemClock()), 1)
		seen := map[string]int{}
		for _, op := range ops {
			if op.ID == 0 || op.Attempts != 1 || op.Return < op.Call || op.Node == "" || op.Outcome == history.Unknown {
				t.Fatalf("%+v", op)
			}
			seen[fmt.Sprint(op.Kind, " ", op.Outcome)]++
			if op.Kind == history.Acquire && op.Outcome == history.OK && !op.Changed {
				seen["asked again"]++
			}
			if op.Kind == history.Acquire && (op.RequestID == "" || op.TTL < 300*time.Millisecond || op.TTL > 5*time.Second) {
				t.Fatalf("%+v", op)
			}
			if op.Owner != "" && op.Owner != op.Client {
				seen["for another"]++
			}
		}
		for _, want := range []string{
			"acquire ok", "acquire held", "acquire lost", "renew ok", "renew lost", "release ok", "release lost",
			"forget ok", "forget lost", "get ok", "get-stale ok", "asked again", "for another",
		} {
			if seen[want] == 0 {
				t.Errorf("of %d operations none is %q: %v", len(ops), want, seen)
			}
		}
	})
}

func TestOperationsComeFromTheSeed(t *testing.T) {
	asked := func(seed uint64) (keys map[string][]string) {
		keys = map[string][]string{}
		bubble.Test(t, func(t *testing.T) {
			for _, op := range clientsFor(t, leasetest.NewMemory(lease.NewSystemClock()), seed) {
				keys[op.Client] = append(keys[op.Client], fmt.Sprint(op.Kind, op.Key, op.Owner, op.Node, op.TTL > 0))
			}
		})
		return keys
	}
	first := asked(5)
	if !reflect.DeepEqual(first, asked(5)) {
		t.Error("the same seed asks for something else")
	}
	if reflect.DeepEqual(first, asked(6)) {
		t.Error("another seed asks for the same")
	}
}

// shaky fails some calls, which it may still have applied.
type shaky struct {
	workload.Store
	mu    sync.Mutex
	calls int
}

func (s *shaky) Acquire(ctx context.Context, req lease.AcquireRequest) (lease.Result, error) {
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
	bubble.Test(t, func(t *testing.T) {
		ops := clientsFor(t, &shaky{Store: leasetest.NewMemory(lease.NewSystemClock())}, 2)
		unknown, again := map[string]bool{}, 0
		for _, op := range ops {
			if op.Outcome == history.Unknown {
				unknown[op.RequestID] = true
			} else if unknown[op.RequestID] && op.Kind == history.Acquire {
				again++
			}
		}
		if len(unknown) < 10 || again < 5 {
			t.Errorf("%d unknown outcomes, %d asked again", len(unknown), again)
		}
	})
}

// failing returns err from every call.
type failing struct{ err error }

func (f failing) Acquire(context.Context, lease.AcquireRequest) (lease.Result, error) {
	return lease.Result{}, f.err
}

func (f failing) Renew(context.Context, lease.RenewRequest) (lease.Result, error) {
	return lease.Result{}, f.err
}

func (f failing) Release(context.Context, lease.ReleaseRequest) (lease.Result, error) {
	return lease.Result{}, f.err
}

func (f failing) Forget(context.Context, lease.ForgetRequest) (lease.Result, error) {
	return lease.Result{}, f.err
}

func (f failing) Get(context.Context, lease.GetRequest) (lease.Result, error) {
	return lease.Result{}, f.err
}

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
		bubble.Test(t, func(t *testing.T) {
			for _, op := range clientsFor(t, failing{c.err}, 3) {
				want := c.want
				if op.Kind == history.Get || op.Kind == history.GetStale {
					want = history.Unavailable
				}
				tells := want == history.Held || want == history.Lost
				if op.Outcome != want || op.Error == "" || tells != (op.Record.Epoch == 3 && op.Remaining == time.Second) {
					t.Fatalf("%v: %+v", c.err, op)
				}
			}
		})
	}
}

// slow takes its time, and says whether its context was ended.
type slow struct{ workload.Store }

func (s slow) Get(ctx context.Context, _ lease.GetRequest) (lease.Result, error) {
	select {
	case <-time.After(700 * time.Millisecond):
		return lease.Result{}, nil
	case <-ctx.Done():
		return lease.Result{}, lease.ErrUnavailable
	}
}

// An operation that is out at the end is waited for: its outcome is known.
func TestClientsWaitForResponses(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		for _, op := range clientsFor(t, slow{leasetest.NewMemory(lease.NewSystemClock())}, 4) {
			if op.Outcome == history.Unavailable {
				t.Fatalf("%+v", op)
			}
		}
	})
}

func TestDirectDoesNotRetry(t *testing.T) {
	store, err := workload.NewDirect("127.0.0.1:1", nil) // no listener
	if err != nil {
		t.Fatal(err)
	}
	defer store.Close()
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
	defer cancel()
	began := time.Now()
	if _, err := store.Acquire(ctx, lease.AcquireRequest{Key: "k", Owner: "o", TTL: time.Second}); !errors.Is(err, lease.ErrUnavailable) {
		t.Errorf("%v", err)
	}
	if _, err := store.Get(ctx, lease.GetRequest{Key: "k"}); !errors.Is(err, lease.ErrUnavailable) {
		t.Errorf("%v", err)
	}
	if took := time.Since(began); took > 4*time.Second {
		t.Errorf("it tried for %v", took)
	}
	if _, err := store.Renew(ctx, lease.RenewRequest{TTL: time.Nanosecond}); !errors.As(err, new(*lease.InvalidError)) {
		t.Errorf("%v", err)
	}
}
