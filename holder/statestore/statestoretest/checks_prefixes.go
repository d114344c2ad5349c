package statestoretest

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/leasenode/leasenode/holder/statestore"
)

// This file has the conformance checks for List and DeletePrefix. Each gets a [checkRun], t, with the store
// under test, and returns an error if the store breaks the rule. t.name adds the run's private prefix to a
// name, and t.put stores an object under each of the given names.

func prefixChecks() []Check {
	return []Check{
		{"list returns exactly the names with the prefix", listsPrefix},
		{"list reflects puts and deletes immediately", listIsConsistent},
		{"list returns all pages", listsAll},
		{"delete removes exactly the names with the prefix", deletesPrefix},
		{"delete is idempotent and frees the name", deletesAgain},
	}
}

// tree has names whose shared prefixes end at a slash, within a segment and at the end of a name.
var tree = []string{"a/01/01", "a/01/02", "a/01/12", "a/02/01", "ab/01", "b"}

// wantNames returns an error unless listing prefix gives exactly want, which is sorted and may be empty.
func (t checkRun) wantNames(ctx context.Context, prefix string, want ...string) error {
	names, err := t.Store.List(ctx, t.name(prefix))
	if err != nil {
		return fmt.Errorf("list %q: %w", prefix, err)
	}
	full := make([]string, len(want))
	for i, name := range want {
		full[i] = t.name(name)
	}
	slices.Sort(names)
	if !slices.Equal(names, full) {
		return fmt.Errorf("list %q: got %q, want %q", prefix, names, full)
	}
	return nil
}

func listsPrefix(ctx context.Context, t checkRun) error {
	if err := t.put(ctx, []byte("x"), tree...); err != nil {
		return err
	}
	return errors.Join(
		t.wantNames(ctx, "", tree...),
		t.wantNames(ctx, "a/", "a/01/01", "a/01/02", "a/01/12", "a/02/01"),
		t.wantNames(ctx, "a/01/0", "a/01/01", "a/01/02"),
		t.wantNames(ctx, "a", "a/01/01", "a/01/02", "a/01/12", "a/02/01", "ab/01"),
		t.wantNames(ctx, "a/02/01", "a/02/01"),
		t.wantNames(ctx, "c"),
		t.wantNames(ctx, "c/01/"),
	)
}

func listIsConsistent(ctx context.Context, t checkRun) error {
	for i := range 5 {
		name := fmt.Sprintf("a/%d", i)
		if err := t.put(ctx, []byte("x"), name); err != nil {
			return err
		}
		if err := t.wantNames(ctx, "a/", name); err != nil {
			return err
		}
		if err := t.Store.DeletePrefix(ctx, t.name(name)); err != nil {
			return err
		}
		if err := t.wantNames(ctx, "a/"); err != nil {
			return err
		}
	}
	return nil
}

// listsAll stores more objects than fit in one page of a listing, and checks that List and DeletePrefix cover
// all.
func listsAll(ctx context.Context, t checkRun) error {
	const putters = 16
	names := make([]string, t.PageSize+20)
	for i := range names {
		names[i] = fmt.Sprintf("a/%06d", i)
	}

	// For speed, put them concurrently. Goroutine i takes the names i, i+putters, and so on.
	errs := make([]error, putters)
	var all sync.WaitGroup
	for i := range putters {
		all.Go(func() {
			for n := i; n < len(names) && errs[i] == nil; n += putters {
				errs[i] = t.put(ctx, []byte("x"), names[n])
			}
		})
	}

	all.Wait()
	if err := errors.Join(errs...); err != nil {
		return err
	}
	got, err := t.Store.List(ctx, t.name("a/"))
	if err != nil {
		return err
	}

	slices.Sort(got)
	if len(slices.Compact(got)) != len(names) {
		return fmt.Errorf("put %d objects, but listed %d", len(names), len(got))
	}
	if err := t.Store.DeletePrefix(ctx, t.name("a/")); err != nil {
		return err
	}
	return t.wantNames(ctx, "a/")
}

func deletesPrefix(ctx context.Context, t checkRun) error {
	if err := t.put(ctx, []byte("x"), tree...); err != nil {
		return err
	}
	for _, step := range []struct {
		prefix string
		left   []string
	}{
		{"a/01/0", []string{"a/01/12", "a/02/01", "ab/01", "b"}},
		{"a/01/12", []string{"a/02/01", "ab/01", "b"}},
		{"a/", []string{"ab/01", "b"}},
	} {
		if err := t.Store.DeletePrefix(ctx, t.name(step.prefix)); err != nil {
			return fmt.Errorf("delete %q: %w", step.prefix, err)
		}
		if err := t.wantNames(ctx, "", step.left...); err != nil {
			return fmt.Errorf("after %q was deleted: %w", step.prefix, err)
		}
	}

	if _, err := t.Store.Get(ctx, t.name("a/02/01")); !errors.Is(err, statestore.ErrNotFound) {
		return fmt.Errorf("get deleted object: got %v, want ErrNotFound", err)
	}
	return nil
}

func deletesAgain(ctx context.Context, t checkRun) error {
	for _, object := range []string{"first", "second"} {
		if err := t.put(ctx, []byte(object), "a/1"); err != nil {
			return fmt.Errorf("%s object: %w", object, err)
		}
		if err := t.wantObject(ctx, t.Store, "a/1", []byte(object)); err != nil {
			return err
		}
		for range 2 {
			if err := t.Store.DeletePrefix(ctx, t.name("a/")); err != nil {
				return fmt.Errorf("delete: %w", err)
			}
		}
	}
	return nil
}
