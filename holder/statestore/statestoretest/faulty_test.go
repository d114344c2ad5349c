package statestoretest_test

import (
	"context"
	"errors"
	"regexp"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/leasenode/leasenode/holder/statestore"
	"github.com/leasenode/leasenode/holder/statestore/statestoretest"
	"github.com/leasenode/leasenode/internal/test/bubble"
)

func TestFaultyPartitionFailsAllCalls(t *testing.T) {
	ctx := t.Context()
	f := statestoretest.NewFaulty(statestoretest.NewMemory())
	callAll := func() map[string]error {
		_, get := f.Get(ctx, "a/1")
		_, list := f.List(ctx, "a/")
		return map[string]error{"put": f.PutIfAbsent(ctx, "a/1", nil), "get": get, "list": list, "delete": f.DeletePrefix(ctx, "b/")}
	}
	f.FailNextPut(regexp.MustCompile(`^a/`))
	f.Partition()
	for call, err := range callAll() {
		if !errors.Is(err, statestore.ErrUnavailable) {
			t.Errorf("%s = %v, want ErrUnavailable", call, err)
		}
	}
	f.Heal()
	if err := f.PutIfAbsent(ctx, "a/1", nil); !errors.Is(err, statestore.ErrUnavailable) {
		t.Errorf("the partition consumed FailNextPut: %v", err)
	}
	assert.NoError(t, f.PutIfAbsent(ctx, "a/1", nil))
	for call, err := range callAll() {
		if call != "put" && err != nil {
			t.Errorf("%s after the outage: %v", call, err)
		}
	}
}

// The order is delay, failure, conflict, lost response. Each fault applies only to matching names.
func TestFaultyAppliesPutFaultsInOrder(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		ctx := t.Context()
		f := statestoretest.NewFaulty(statestoretest.NewMemory())
		pattern := regexp.MustCompile(`^a/`)
		f.LoseNextResponse(pattern, statestore.ErrOutcomeUnknown)
		f.ConflictNextPut(pattern)
		f.FailNextPut(pattern)
		f.SlowPuts(pattern, statestoretest.Delay(time.Second))
		if err := f.PutIfAbsent(ctx, "b/1", nil); err != nil {
			t.Errorf("put of an unmatched name = %v, want nil", err)
		}
		for i, want := range []struct {
			err    error
			stored bool
		}{
			{err: statestore.ErrUnavailable},                  // FailNextPut
			{err: statestore.ErrExists},                       // ConflictNextPut
			{err: statestore.ErrOutcomeUnknown, stored: true}, // LoseNextResponse
			{err: statestore.ErrExists, stored: true},         // no fault: the object really exists
		} {
			began := time.Now()
			if err := f.PutIfAbsent(ctx, "a/1", nil); !errors.Is(err, want.err) {
				t.Errorf("put %d: got %v, want %v", i, err, want.err)
			}
			if took := time.Since(began); took != time.Second {
				t.Errorf("put %d took %v, want 1s", i, took)
			}
			if _, err := f.Get(ctx, "a/1"); (err == nil) != want.stored {
				t.Errorf("Get after put %d = %v, want success: %t", i, err, want.stored)
			}
		}
		short, cancel := context.WithTimeout(ctx, time.Millisecond)
		defer cancel()
		if err := f.PutIfAbsent(short, "a/2", nil); !errors.Is(err, statestore.ErrOutcomeUnknown) {
			t.Errorf("put that timed out = %v, want ErrOutcomeUnknown", err)
		}
		f.SlowPuts(nil, nil)
		began := time.Now()
		if err := f.PutIfAbsent(ctx, "a/2", nil); err != nil || time.Since(began) != 0 {
			t.Errorf("put without a delay = %v after %v, want immediate success", err, time.Since(began))
		}
	})
}

func TestFaultyAppliesListAndDeleteFaultsOnce(t *testing.T) {
	ctx := t.Context()
	f := statestoretest.NewFaulty(statestoretest.NewMemory())
	f.BeforeNextList(func(ctx context.Context) {
		assert.NoError(t, f.PutIfAbsent(ctx, "a/1", nil))
	})
	for range 2 {
		if names, err := f.List(ctx, "a/"); err != nil || len(names) != 1 {
			t.Errorf("List = %q, %v, want 1 name", names, err)
		}
	}
	f.FailNextDelete()
	f.LoseNextResponse(regexp.MustCompile(`^a/`), statestore.ErrUnavailable)
	for i, want := range []struct {
		err  error
		left int
	}{
		{err: statestore.ErrUnavailable, left: 1}, // FailNextDelete
		{err: statestore.ErrUnavailable, left: 0}, // LoseNextResponse
		{err: nil, left: 0},
	} {
		if err := f.DeletePrefix(ctx, "a/"); !errors.Is(err, want.err) {
			t.Errorf("delete %d: got %v, want %v", i, err, want.err)
		}
		if names, err := f.List(ctx, "a/"); err != nil || len(names) != want.left {
			t.Errorf("List after delete %d = %q, %v, want %d names", i, names, err, want.left)
		}
	}
}
