package statestoretest_test

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/leasenode/leasenode/holder/statestore"
	"github.com/leasenode/leasenode/holder/statestore/statestoretest"
	"github.com/leasenode/leasenode/internal/test/bubble"
)

// This file tests the conformance checks themselves. Functions such as replacesObjects wrap a correct store and
// add one bug, which the test at the end expects a particular check to find.

// override replaces some methods of a store.
type override struct {
	statestore.ObjectStore
	put    func(ctx context.Context, name string, object []byte) error
	get    func(ctx context.Context, name string) ([]byte, error)
	list   func(ctx context.Context, prefix string) ([]string, error)
	remove func(ctx context.Context, prefix string) error
}

func (o override) PutIfAbsent(ctx context.Context, name string, object []byte) error {
	if o.put == nil {
		return o.ObjectStore.PutIfAbsent(ctx, name, object)
	}
	return o.put(ctx, name, object)
}

func (o override) Get(ctx context.Context, name string) ([]byte, error) {
	if o.get == nil {
		return o.ObjectStore.Get(ctx, name)
	}
	return o.get(ctx, name)
}

func (o override) List(ctx context.Context, prefix string) ([]string, error) {
	if o.list == nil {
		return o.ObjectStore.List(ctx, prefix)
	}
	return o.list(ctx, prefix)
}

func (o override) DeletePrefix(ctx context.Context, prefix string) error {
	if o.remove == nil {
		return o.ObjectStore.DeletePrefix(ctx, prefix)
	}
	return o.remove(ctx, prefix)
}

// replace puts an object unconditionally.
func replace(ctx context.Context, s statestore.ObjectStore, name string, object []byte) error {
	return errors.Join(s.DeletePrefix(ctx, name), s.PutIfAbsent(ctx, name, object))
}

func replacesObjects(s statestore.ObjectStore) statestore.ObjectStore {
	return override{
		ObjectStore: s,
		put: func(ctx context.Context, name string, object []byte) error {
			return replace(ctx, s, name, object)
		},
	}
}

// checksThenPuts is not atomic. On the fake clock, its sleep ends only when all concurrent callers have made the check.
func checksThenPuts(s statestore.ObjectStore) statestore.ObjectStore {
	return override{ObjectStore: s, put: func(ctx context.Context, name string, object []byte) error {
		if _, err := s.Get(ctx, name); err == nil {
			return statestore.ErrExists
		}
		time.Sleep(time.Millisecond)
		return replace(ctx, s, name, object)
	}}
}

// putsInParts completes an object only after a reader has seen its first half.
func putsInParts(s statestore.ObjectStore) statestore.ObjectStore {
	seen := make(chan struct{})
	markSeen := sync.OnceFunc(func() { close(seen) })
	return override{ObjectStore: s, put: func(ctx context.Context, name string, object []byte) error {
		if err := s.PutIfAbsent(ctx, name, object[:len(object)/2]); err != nil {
			return err
		}
		<-seen
		return replace(ctx, s, name, object)
	}, get: func(ctx context.Context, name string) ([]byte, error) {
		object, err := s.Get(ctx, name)
		if err == nil {
			markSeen()
		}
		return object, err
	}}
}

func hidesNotFound(s statestore.ObjectStore) statestore.ObjectStore {
	return override{ObjectStore: s, get: func(ctx context.Context, name string) ([]byte, error) {
		object, err := s.Get(ctx, name)
		if errors.Is(err, statestore.ErrNotFound) {
			err = nil
		}
		return object, err
	}}
}

// keepsSlices shares memory with its callers instead of copying: Get returns the very slice that was put.
func keepsSlices(s statestore.ObjectStore) statestore.ObjectStore {
	var kept sync.Map
	return override{ObjectStore: s, put: func(ctx context.Context, name string, object []byte) error {
		err := s.PutIfAbsent(ctx, name, object)
		if err == nil {
			kept.Store(name, object)
		}
		return err
	}, get: func(ctx context.Context, name string) ([]byte, error) {
		object, err := s.Get(ctx, name)
		if original, ok := kept.Load(name); ok && err == nil {
			return original.([]byte), nil
		}
		return object, err
	}}
}

func trimsSpace(s statestore.ObjectStore) statestore.ObjectStore {
	return override{ObjectStore: s, put: func(ctx context.Context, name string, object []byte) error {
		return s.PutIfAbsent(ctx, name, bytes.TrimRight(object, "\n\x00 "))
	}}
}

func listsOnePage(s statestore.ObjectStore) statestore.ObjectStore {
	return override{ObjectStore: s, list: func(ctx context.Context, prefix string) ([]string, error) {
		names, err := s.List(ctx, prefix)
		return names[:min(len(names), pageSize)], err
	}}
}

// listsLate returns the previous listing.
func listsLate(s statestore.ObjectStore) statestore.ObjectStore {
	before := map[string][]string{}
	var mu sync.Mutex
	return override{ObjectStore: s, list: func(ctx context.Context, prefix string) ([]string, error) {
		mu.Lock()
		defer mu.Unlock()
		names, err := s.List(ctx, prefix)
		late := before[prefix]
		before[prefix] = names
		return late, err
	}}
}

// asDirectory treats a prefix as a directory name.
func asDirectory(prefix string) string { return strings.TrimSuffix(prefix, "/") + "/" }

func listsDirectories(s statestore.ObjectStore) statestore.ObjectStore {
	return override{
		ObjectStore: s,
		list: func(ctx context.Context, prefix string) ([]string, error) {
			return s.List(ctx, asDirectory(prefix))
		},
	}
}

// deletesDirectories deletes too much: for the prefix "a/b", everything under "a/".
func deletesDirectories(s statestore.ObjectStore) statestore.ObjectStore {
	return override{ObjectStore: s, remove: func(ctx context.Context, prefix string) error {
		return s.DeletePrefix(ctx, prefix[:strings.LastIndexByte(prefix, '/')+1])
	}}
}

// deletesOnce fails if there is nothing to delete, so a deletion cannot be repeated.
func deletesOnce(s statestore.ObjectStore) statestore.ObjectStore {
	return override{ObjectStore: s, remove: func(ctx context.Context, prefix string) error {
		if names, err := s.List(ctx, prefix); err != nil || len(names) == 0 {
			return errors.Join(err, statestore.ErrNotFound)
		}
		return s.DeletePrefix(ctx, prefix)
	}}
}

// keepsTombstones rejects a name that was deleted.
func keepsTombstones(s statestore.ObjectStore) statestore.ObjectStore {
	var taken sync.Map
	return override{ObjectStore: s, put: func(ctx context.Context, name string, object []byte) error {
		if _, exists := taken.LoadOrStore(name, true); exists {
			return statestore.ErrExists
		}
		return s.PutIfAbsent(ctx, name, object)
	}}
}

func identity(s statestore.ObjectStore) statestore.ObjectStore { return s }

const pageSize = 30

// Every check must catch a broken store.
func TestBrokenStoresAreCaught(t *testing.T) {
	caught := map[string]bool{}
	// These stores force an interleaving, so each runs only under its own check.
	concurrent := map[string]func(statestore.ObjectStore) statestore.ObjectStore{
		"exactly one of many concurrent puts succeeds": checksThenPuts,
		"a partial object is never visible":            putsInParts,
	}
	for _, check := range statestoretest.Checks() {
		if wrap, ok := concurrent[check.Name]; ok {
			caught[check.Name] = true
			bubble.Test(t, func(t *testing.T) {
				if check.Run(t.Context(), statestoretest.Subject{Store: wrap(statestoretest.NewMemory())}) == nil {
					t.Errorf("check %q passed, want a failure", check.Name)
				}
			})
		}
	}
	for name, broken := range map[string]struct {
		wrap func(statestore.ObjectStore) statestore.ObjectStore
		// reopened is the store after a restart. Nil means the same store.
		reopened statestore.ObjectStore
		check    string
	}{
		"replaces objects": {wrap: replacesObjects, check: "an object is never replaced"},
		"hides not found":  {wrap: hidesNotFound, check: "a missing object returns ErrNotFound"},
		"keeps slices":     {wrap: keepsSlices, check: "slices belong to the caller"},
		"trims space":      {wrap: trimsSpace, check: "get returns the bytes that were put"},
		"forgets at a restart": {
			wrap:     identity,
			reopened: statestoretest.NewMemory(),
			check:    "an object survives reopening the store",
		},
		"lists one page":        {wrap: listsOnePage, check: "list returns all pages"},
		"lists late":            {wrap: listsLate, check: "list reflects puts and deletes immediately"},
		"lists directories":     {wrap: listsDirectories, check: "list returns exactly the names with the prefix"},
		"deletes directories":   {wrap: deletesDirectories, check: "delete removes exactly the names with the prefix"},
		"deletes once":          {wrap: deletesOnce, check: "delete is idempotent and frees the name"},
		"keeps deleted objects": {wrap: keepsTombstones, check: "delete is idempotent and frees the name"},
	} {
		t.Run(name, func(t *testing.T) {
			store := broken.wrap(statestoretest.NewMemory())
			reopened := broken.reopened
			if reopened == nil {
				reopened = store
			}
			failures := statestoretest.Run(t.Context(), statestoretest.Subject{
				Store:    store,
				PageSize: pageSize,
				Reopen: func() (statestore.ObjectStore, error) {
					return reopened, nil
				},
			})
			if !slices.ContainsFunc(failures, func(f statestoretest.Failure) bool { return f.Check == broken.check }) {
				t.Errorf("check %q passed, want it among the failures %v", broken.check, failures)
			}
			// The store has only one bug, so some checks must pass.
			if len(failures) == len(statestoretest.Checks()) {
				t.Error("all checks fail")
			}
		})
		caught[broken.check] = true
	}
	for _, check := range statestoretest.Checks() {
		if !caught[check.Name] {
			t.Errorf("no broken store covers %q", check.Name)
		}
	}
}
