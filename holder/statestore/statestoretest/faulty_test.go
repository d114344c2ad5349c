package statestoretest_test

import (
	"context"
	"errors"
	"regexp"
	"testing"
	"time"

	"github.com/leasenode/leasenode/holder/statestore"
	"github.com/leasenode/leasenode/holder/statestore/statestoretest"
	"github.com/leasenode/leasenode/internal/test/bubble"
)

func TestAnOutageIsOfAllCalls(t *testing.T) {
	ctx := t.Context()
	f := statestoretest.NewFaulty(statestoretest.NewMemory())
	all := func() map[string]error {
		_, get := f.Get(ctx, "a/1")
		_, list := f.List(ctx, "a/")
		return map[string]error{"put": f.PutIfAbsent(ctx, "a/1", nil), "get": get, "list": list, "delete": f.DeletePrefix(ctx, "b/")}
	}
	f.FailNextPut(regexp.MustCompile(`^a/`))
	f.Partition()
	for call, err := range all() {
		if !errors.Is(err, statestore.ErrUnavailable) {
			t.Errorf("%s: %v", call, err)
		}
	}
	f.Heal()
	if err := f.PutIfAbsent(ctx, "a/1", nil); !errors.Is(err, statestore.ErrUnavailable) {
		t.Errorf("the outage has used up the failure of the next put: %v", err)
	}
	if err := f.PutIfAbsent(ctx, "a/1", nil); err != nil {
		t.Error(err)
	}
	for call, err := range all() {
		if call != "put" && err != nil {
			t.Errorf("%s after the outage: %v", call, err)
		}
	}
}

// A put waits first, then fails, then conflicts, then is done, and then its answer is lost. Each fault
// waits for the name that it is for.
func TestAPutMeetsItsFaultsInOrder(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		ctx := t.Context()
		f := statestoretest.NewFaulty(statestoretest.NewMemory())
		images := regexp.MustCompile(`^a/`)
		f.LoseNextResponse(images, statestore.ErrOutcomeUnknown)
		f.ConflictNextPut(images)
		f.FailNextPut(images)
		f.SlowPuts(images, statestoretest.Delay(time.Second))
		if err := f.PutIfAbsent(ctx, "b/1", nil); err != nil {
			t.Errorf("another name: %v", err)
		}
		for i, want := range []error{statestore.ErrUnavailable, statestore.ErrExists, statestore.ErrOutcomeUnknown, statestore.ErrExists} {
			began := time.Now()
			if err := f.PutIfAbsent(ctx, "a/1", nil); !errors.Is(err, want) {
				t.Errorf("put %d: got %v, want %v", i, err, want)
			}
			if took := time.Since(began); took != time.Second {
				t.Errorf("put %d took %v", i, took)
			}
			if _, err := f.Get(ctx, "a/1"); (err == nil) != (i >= 2) {
				t.Errorf("after put %d: %v", i, err)
			}
		}
		short, cancel := context.WithTimeout(ctx, time.Millisecond)
		defer cancel()
		if err := f.PutIfAbsent(short, "a/2", nil); !errors.Is(err, statestore.ErrOutcomeUnknown) {
			t.Errorf("a put that was given up: %v", err)
		}
		f.SlowPuts(nil, nil)
		began := time.Now()
		if err := f.PutIfAbsent(ctx, "a/2", nil); err != nil || time.Since(began) != 0 {
			t.Errorf("not slow any more: %v, %v", err, time.Since(began))
		}
	})
}

func TestListsAndDeletesMeetTheirFaultsOnce(t *testing.T) {
	ctx := t.Context()
	f := statestoretest.NewFaulty(statestoretest.NewMemory())
	f.BeforeNextList(func(ctx context.Context) {
		if err := f.PutIfAbsent(ctx, "a/1", nil); err != nil {
			t.Error(err)
		}
	})
	for range 2 {
		if names, err := f.List(ctx, "a/"); err != nil || len(names) != 1 {
			t.Errorf("%q, %v", names, err)
		}
	}
	f.FailNextDelete()
	f.LoseNextResponse(regexp.MustCompile(`^a/`), statestore.ErrUnavailable)
	for i, want := range []struct {
		err  error
		left int
	}{{statestore.ErrUnavailable, 1}, {statestore.ErrUnavailable, 0}, {nil, 0}} {
		if err := f.DeletePrefix(ctx, "a/"); !errors.Is(err, want.err) {
			t.Errorf("delete %d: got %v, want %v", i, err, want.err)
		}
		if names, err := f.List(ctx, "a/"); err != nil || len(names) != want.left {
			t.Errorf("after delete %d: %q, %v", i, names, err)
		}
	}
}
