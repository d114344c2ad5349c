//go:build unix

package tenantdb

import (
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"path"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/proxy/internal/objects"
)

// This file fails each request of an operation in turn, so that a request that is added later is tested too.

var errInjected = errors.New("injected failure")

// request is a call to the store or the cluster.
type request struct {
	what string // such as "list history" or "put tenants/pages"
	nth  int    // among those with the same what, from 1
}

// faults records the requests since its start, and fails one of them. It is safe for concurrent use.
type faults struct {
	target request
	// lasts also fails the later requests of the target's kind, until heal.
	lasts bool

	mu        sync.Mutex
	isStarted bool
	counts    map[string]int
	made      []request
	hook      func(request) // called before each request, if not nil
}

// failEach runs test without a fault, and then for each request that it has made between start and heal.
func failEach(t *testing.T, lasts bool, test func(*testing.T, *faults)) {
	const maxRepetitions = 4 // further ones are polls
	healthy := new(faults)
	if !t.Run("no fault", func(t *testing.T) { healthy.run(t, test) }) {
		return
	}
	require.NotEmpty(t, healthy.made)
	for _, target := range healthy.made {
		if target.nth > maxRepetitions {
			continue
		}
		t.Run(fmt.Sprint(target.what, " ", target.nth), func(t *testing.T) {
			t.Parallel()
			f := &faults{target: target, lasts: lasts}
			f.run(t, test)
			if target.nth == 1 { // whether work is repeated or merged depends on the order of goroutines
				require.Contains(t, f.made, target)
			}
		})
	}
}

func (f *faults) run(t *testing.T, test func(*testing.T, *faults)) {
	synctest.Test(t, func(t *testing.T) { test(t, f) })
}

func (f *faults) start(hook func(request)) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.isStarted, f.counts, f.hook = true, map[string]int{}, hook
}

func (f *faults) heal() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.isStarted = false
}

func (f *faults) isHealthy() bool { return f.target == request{} }

// fails reports whether the target begins with one of the prefixes.
func (f *faults) fails(prefixes ...string) bool {
	return slices.ContainsFunc(prefixes, func(prefix string) bool { return strings.HasPrefix(f.target.what, prefix) })
}

// followed reports whether a request with the prefix has come after the target.
func (f *faults) followed(prefix string) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	i := slices.Index(f.made, f.target)
	return i >= 0 && slices.ContainsFunc(f.made[i+1:], func(r request) bool { return strings.HasPrefix(r.what, prefix) })
}

func (f *faults) check(what string) error {
	f.mu.Lock()
	if !f.isStarted {
		f.mu.Unlock()
		return nil
	}
	f.counts[what]++
	r, hook := request{what, f.counts[what]}, f.hook
	f.made = append(f.made, r)
	f.mu.Unlock()

	if hook != nil {
		hook(r)
	}
	if r == f.target || (f.lasts && what == f.target.what && r.nth > f.target.nth) {
		return errInjected
	}
	return nil
}

// install routes a replica's requests through f.
func (f *faults) install(c *Config) {
	f.wrap(c.Store)
	c.Store.bound.cluster = faultyCluster{c.Store.bound.cluster, f}
}

func (f *faults) wrap(store *Store) *Store {
	store.objects.Store = faultyStore{store.objects.Store, f}
	return store
}

type faultyStore struct {
	objects.Store
	*faults
}

// kindOf shortens the name of an object to its top directory and, among the tenants, the word that begins its own name.
func kindOf(name string) string {
	if strings.HasPrefix(name, descriptionName("")) {
		return "description"
	}
	root, _, _ := strings.Cut(name, "/")
	if word, _, _ := strings.Cut(path.Base(name), "-"); root == tenantsDir && strings.Count(name, "/") == 2 {
		return root + "/" + word
	}
	return root
}

func (s faultyStore) Put(ctx context.Context, name string, content *io.SectionReader) error {
	if err := s.check("put " + kindOf(name)); err != nil {
		return err
	}
	return s.Store.Put(ctx, name, content)
}

func (s faultyStore) Get(ctx context.Context, name string, part objects.Range) ([]byte, error) {
	if err := s.check("get " + kindOf(name)); err != nil {
		return nil, err
	}
	return s.Store.Get(ctx, name, part)
}

// List fails after half of the objects, as on a later page.
func (s faultyStore) List(ctx context.Context, dir string, visit func(objects.Object)) error {
	failure := s.check("list " + kindOf(dir))
	if failure == nil {
		return s.Store.List(ctx, dir, visit)
	}
	var all []objects.Object
	_ = s.Store.List(ctx, dir, func(o objects.Object) { all = append(all, o) })
	for _, o := range all[:len(all)/2] {
		visit(o)
	}
	return failure
}

// Delete fails after half of the objects.
func (s faultyStore) Delete(ctx context.Context, names []string) error {
	if len(names) == 0 {
		return nil
	}
	failure := s.check("delete " + kindOf(names[0]))
	if failure != nil {
		names = names[:len(names)/2]
	}
	return errors.Join(failure, s.Store.Delete(ctx, names))
}

type faultyCluster struct {
	Cluster
	*faults
}

func (c faultyCluster) Get(ctx context.Context, req lease.GetRequest) (lease.Result, error) {
	if err := c.check("read " + path.Base(req.Key)); err != nil {
		return lease.Result{}, err
	}
	return c.Cluster.Get(ctx, req)
}

// List returns short pages.
func (c faultyCluster) List(ctx context.Context, req lease.ListRequest) (lease.ListPage, error) {
	if err := c.check("page after " + req.PageToken); err != nil {
		return lease.ListPage{}, err
	}
	req.PageSize = 4
	return c.Cluster.List(ctx, req)
}

func (c faultyCluster) Acquire(ctx context.Context, req lease.AcquireRequest) (lease.Result, error) {
	if err := c.check("acquire " + path.Base(req.Key)); err != nil {
		return lease.Result{}, &lease.InvalidError{Field: "key", Problem: err.Error()} // a holder would retry others
	}
	return c.Cluster.Acquire(ctx, req)
}

func (c faultyCluster) Watch(ctx context.Context, req lease.WatchRequest) iter.Seq2[lease.WatchUpdate, error] {
	if err := c.check("watch " + path.Base(req.Key+req.Prefix)); err != nil {
		return func(yield func(lease.WatchUpdate, error) bool) { yield(lease.WatchUpdate{}, err) }
	}
	return c.Cluster.Watch(ctx, req)
}
