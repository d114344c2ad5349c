package main

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/leasenode/leasenode/holder/ondemand"
	"github.com/leasenode/leasenode/lease"
)

// "leasenode supervise" runs a replica of a service as its child. When the replica dies, it releases the replica's
// leases, so that the other replicas need not wait for them to expire. It recognizes those leases by a token that it
// has given the replica.

// superviseMaxBatches limits the concurrent requests that each release a page of keys.
const superviseMaxBatches = 4

// replicaLeases finds and releases the leases of a supervised replica: those of its tenants, and its membership
// lease, by which the other replicas know of it.
type replicaLeases struct {
	app     *app
	cluster clusterClient
	token   string // the replica puts it in an attribute of its leases

	memberPrefixes []string // not empty
	tenantPrefixes []string // not empty
}

// newReplicaLeases sorts the values of --prefix by kind. A kind that the user has not named gets a default.
func newReplicaLeases(a *app, prefixes []string) (*replicaLeases, error) {
	s := &replicaLeases{app: a}
	for _, prefix := range prefixes {
		if err := lease.ValidatePrefix(prefix); err != nil {
			return nil, err
		}
		if isMembership(prefix) {
			s.memberPrefixes = append(s.memberPrefixes, prefix)
		} else {
			s.tenantPrefixes = append(s.tenantPrefixes, prefix)
		}
	}
	if s.memberPrefixes == nil {
		s.memberPrefixes = []string{ondemand.MemberPrefix}
	}
	if s.tenantPrefixes == nil {
		s.tenantPrefixes = []string{""} // all keys
	}
	return s, nil
}

// prefixes returns all prefixes in the order of release. The membership must go first, or the other replicas could
// assign a released tenant to the dead replica again.
func (s *replicaLeases) prefixes() []string { return slices.Concat(s.memberPrefixes, s.tenantPrefixes) }

// isMembership reports whether key, or a prefix of keys, is that of a membership lease.
func isMembership(key string) bool { return strings.HasPrefix(key, ondemand.MemberPrefix) }

// check tests the configuration, so that the user learns of a mistake before the first crash.
func (s *replicaLeases) check(ctx context.Context) error {
	owner, err := s.awaitOwner(ctx, s.memberPrefixes[0])
	if err != nil {
		return err
	}
	return s.checkPermissions(ctx, owner)
}

// awaitOwner waits until the replica holds a lease under prefix, and returns the replica's name.
func (s *replicaLeases) awaitOwner(ctx context.Context, prefix string) (owner string, err error) {
	began := time.Now()
	for owner == "" {
		if time.Since(began) > s.app.timeout {
			return "", fmt.Errorf("the command holds no lease under %q after %v", prefix, s.app.timeout)
		}
		for page, err := range s.find(ctx, prefix) {
			if err != nil {
				return "", err
			}
			owner = page[0].Owner
		}
		select {
		case <-ctx.Done():
			return "", ctx.Err()
		case <-time.After(time.Second / 2):
		}
	}
	return owner, nil
}

// checkPermissions tests whether the keys under each prefix may be listed and released.
func (s *replicaLeases) checkPermissions(ctx context.Context, owner string) error {
	ctx, cancel := s.app.withTimeout(ctx)
	defer cancel()
	for _, prefix := range s.prefixes() {
		if _, err := s.cluster.List(ctx, lease.ListRequest{Prefix: prefix, PageSize: 1}); err != nil {
			return err
		}
		// Test the permission harmlessly, on a key that does not exist. If it is allowed, the result is "lease lost",
		// which s.release() does not count as an error.
		trial := lease.ReleaseRequest{Key: prefix + s.token, Owner: owner, Epoch: 1}
		if err := s.release(ctx, []lease.ReleaseRequest{trial}); err != nil {
			return err
		}
	}
	return nil
}

// find yields the replica's leases under prefix, in pages that are not empty.
func (s *replicaLeases) find(ctx context.Context, prefix string) iter.Seq2[[]lease.ReleaseRequest, error] {
	held := keySelection{ListRequest: lease.ListRequest{Prefix: prefix, Selection: lease.HeldOnly}}
	return func(yield func([]lease.ReleaseRequest, error) bool) {
		for page, err := range s.app.listPages(ctx, s.cluster, held) {
			if err != nil {
				yield(nil, err)
				return
			}
			var own []lease.ReleaseRequest
			for _, item := range page {
				if r := item.Record; r.Attributes[ondemand.SupervisorAttribute] == s.token {
					own = append(own, lease.ReleaseRequest{Key: r.Key, Owner: r.Owner, Epoch: r.Epoch})
				}
			}
			if own != nil && !yield(own, nil) {
				return
			}
		}
	}
}

// releaseAll releases the replica's leases under prefix. It releases each page while it lists the next.
func (s *replicaLeases) releaseAll(ctx context.Context, prefix string) error {
	var batches errgroup.Group
	batches.SetLimit(superviseMaxBatches)
	for page, err := range s.find(ctx, prefix) {
		if err != nil {
			return errors.Join(err, batches.Wait())
		}
		batches.Go(func() error { return s.release(ctx, page) })
	}
	return batches.Wait()
}

// release releases a batch of leases. A lease that has already ended is not an error.
func (s *replicaLeases) release(ctx context.Context, batch []lease.ReleaseRequest) error {
	outcomes, err := s.cluster.BatchRelease(ctx, batch)
	for i, o := range outcomes {
		switch r := batch[i]; {
		case o.Err == nil && isMembership(r.Key):
			s.announceDeparture(ctx, r)
		case o.Err != nil && lease.CodeOf(o.Err) != lease.CodeLost:
			err = o.Err
		}
	}
	return err
}

// announceDeparture tells the other replicas that this one is gone, by acquiring its membership lease without
// attributes. The release alone does not say that, because a live replica also releases the lease whenever it
// publishes new attributes. If the request fails, they find out later, when they cannot reach the replica.
func (s *replicaLeases) announceDeparture(ctx context.Context, r lease.ReleaseRequest) {
	_, _ = s.cluster.Acquire(ctx, lease.AcquireRequest{
		Key:       r.Key,
		Owner:     r.Owner,
		TTL:       time.Second,
		RequestID: s.token,
	})
}
