package statestoretest

import (
	"bytes"
	"context"
	"errors"
	"fmt"

	"github.com/leasenode/leasenode/holder/statestore"
)

// This file has the conformance checks for putting and getting single objects. Each gets a [checkRun], t, with
// the store under test, and returns an error if the store breaks the rule. t.name adds the run's private prefix
// to a name, and t.put stores an object under such a name. Sizes just above t.PartSize force a multipart
// upload.

func objectChecks() []Check {
	return []Check{
		{"get returns the bytes that were put", roundTrips},
		{"an object is never replaced", neverReplaced},
		{"exactly one of many concurrent puts succeeds", oneSucceeds},
		{"a partial object is never visible", putIsAtomic},
		{"an object survives reopening the store", survivesReopen},
		{"a missing object returns ErrNotFound", notFound},
		{"slices belong to the caller", slicesAreTheCallers},
	}
}

// sized returns n bytes of a pattern that depends on seed and includes every byte value.
func sized(n int, seed byte) []byte {
	pattern := make([]byte, 257) // a prime period exposes shifts by a power of two
	for i := range pattern {
		pattern[i] = byte(i) + seed
	}
	return bytes.Repeat(pattern, n/len(pattern)+1)[:n]
}

func (t checkRun) wantObject(ctx context.Context, store statestore.ObjectStore, name string, want []byte) error {
	got, err := store.Get(ctx, t.name(name))
	if err != nil {
		return fmt.Errorf("get %s after put: %w", name, err)
	}
	if !bytes.Equal(got, want) {
		return fmt.Errorf("content of %s differs: put %d bytes, got %d", name, len(want), len(got))
	}
	return nil
}

func roundTrips(ctx context.Context, t checkRun) error {
	for _, size := range []int{0, 1, 1 << 20, t.PartSize + 2} {
		name := fmt.Sprintf("a/%d", size)
		object := sized(size, 0)
		if err := t.put(ctx, object, name); err != nil {
			return err
		}
		if err := t.wantObject(ctx, t.Store, name, object); err != nil {
			return err
		}
	}
	return nil
}

func neverReplaced(ctx context.Context, t checkRun) error {
	for _, size := range []int{5, t.PartSize + 6} {
		name := fmt.Sprintf("a/%d", size)
		first := sized(size, 0)
		if err := t.put(ctx, first, name); err != nil {
			return err
		}
		for _, seed := range []byte{0, 1} { // the same content, and different content
			if err := t.Store.PutIfAbsent(ctx, t.name(name), sized(size, seed)); !errors.Is(err, statestore.ErrExists) {
				return fmt.Errorf("put %d bytes over an existing object: got %v, want ErrExists", size, err)
			}
		}
		if err := t.wantObject(ctx, t.Store, name, first); err != nil {
			return err
		}
	}
	return nil
}

// oneSucceeds puts different contents under one name concurrently. One put must win, the others must fail with
// ErrExists, and the object must have the winner's content.
func oneSucceeds(ctx context.Context, t checkRun) error {
	const rounds, putters = 5, 8
	const noWinner = -1
	for round := range rounds {
		name := fmt.Sprintf("a/%d", round)
		results := make([]chan error, putters)
		start := make(chan struct{})
		for i := range results {
			results[i] = make(chan error, 1)
			go func() {
				<-start
				results[i] <- t.Store.PutIfAbsent(ctx, t.name(name), sized(1000, byte(i)))
			}()
		}

		close(start)
		winner := noWinner
		var fault error
		for i, result := range results {
			err := <-result
			switch {
			case err == nil && winner != noWinner:
				fault = fmt.Errorf("two puts of %s succeeded", name)
			case err == nil:
				winner = i
			case !errors.Is(err, statestore.ErrExists):
				fault = fmt.Errorf("one of %d puts of %s: got %w, want ErrExists", putters, name, err)
			}
		}

		if fault == nil && winner == noWinner {
			fault = fmt.Errorf("none of %d puts of %s succeeded", putters, name)
		}
		if fault != nil {
			return fault
		}
		if err := t.wantObject(ctx, t.Store, name, sized(1000, byte(winner))); err != nil {
			return err
		}
	}
	return nil
}

// putIsAtomic reads an object repeatedly while it is being put, and once afterwards. Each read must return the
// whole object or, until the put has returned, ErrNotFound.
func putIsAtomic(ctx context.Context, t checkRun) error {
	object := sized(1<<20, 0)
	for round := range 3 {
		name := fmt.Sprintf("a/%d", round)
		put := make(chan error, 1)
		go func() { put <- t.put(ctx, object, name) }()
		for putReturned := false; !putReturned; {
			var err error
			select {
			case err = <-put:
				putReturned = true
			default:
			}
			if err != nil {
				return err
			}

			got, err := t.Store.Get(ctx, t.name(name))
			if errors.Is(err, statestore.ErrNotFound) && !putReturned {
				continue
			}
			if err != nil || !bytes.Equal(got, object) {
				if !putReturned {
					<-put // do not leave the put running
				}
				return fmt.Errorf("get %s during or after the put of %d bytes: got %d, %w",
					name, len(object), len(got), err)
			}
		}
	}
	return nil
}

func survivesReopen(ctx context.Context, t checkRun) error {
	if t.Reopen == nil {
		return nil
	}
	object := sized(1000, 0)
	if err := t.put(ctx, object, "a/1"); err != nil {
		return err
	}

	again, err := t.Reopen()
	if err != nil {
		return err
	}
	if err := t.wantObject(ctx, again, "a/1", object); err != nil {
		return fmt.Errorf("after reopening: %w", err)
	}
	if err := again.PutIfAbsent(ctx, t.name("a/1"), nil); !errors.Is(err, statestore.ErrExists) {
		return fmt.Errorf("put over an existing object after reopening: got %v, want ErrExists", err)
	}
	return nil
}

func notFound(ctx context.Context, t checkRun) error {
	if err := t.put(ctx, nil, "a/1"); err != nil {
		return err
	}
	for _, name := range []string{"a/2", "b/1", "a/11"} {
		if object, err := t.Store.Get(ctx, t.name(name)); !errors.Is(err, statestore.ErrNotFound) {
			return fmt.Errorf("get missing object %s: got %d bytes, %v, want ErrNotFound", name, len(object), err)
		}
	}
	return nil
}

// slicesAreTheCallers changes the slices that it has passed to the store and received from it. That must not
// change the stored object.
func slicesAreTheCallers(ctx context.Context, t checkRun) error {
	object := []byte("object")
	if err := t.put(ctx, object, "a/1"); err != nil {
		return err
	}
	if string(object) != "object" {
		return errors.New("put modified the caller's slice")
	}

	object[0] = 'x'
	got, err := t.Store.Get(ctx, t.name("a/1"))
	if err != nil {
		return err
	}
	if len(got) > 0 {
		got[0] = 'y'
	}
	return t.wantObject(ctx, t.Store, "a/1", []byte("object"))
}
