package service

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/leasenode/leasenode/holder/ondemand"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/lease"
)

// addKey creates a key, and verifies that --append and --read work for it. It discovers the key's
// lease by comparing the service's leases before and after the first requests.
func (s *Service) addKey(ctx context.Context) error {
	k := newKey(len(s.keys))
	before := s.survey(ctx)
	s.keys = append(s.keys, k)

	// Read first, to catch a service that goes on remembering that the key did not exist.
	if err := s.await(ctx, k, s.read); err != nil {
		return fmt.Errorf("check --read, which must respond 2xx or 404 for a new key: %w", err)
	}
	if err := s.await(ctx, k, s.append); err != nil {
		return fmt.Errorf("check --append: %w", err)
	}
	after := s.survey(ctx)
	for name := range after {
		_, existed := before[name]
		onlyNewLease := !existed && len(after) == len(before)+1
		onlyLease := len(after) == 1
		if onlyNewLease || onlyLease || strings.Contains(name, k.name) {
			k.lease.Store(&name)
		}
	}

	if err := s.await(ctx, k, s.readNonEmpty); err != nil {
		return fmt.Errorf("check --read: %w", err)
	}
	return nil
}

// readNonEmpty is a read that counts as failed unless it returns a value.
func (s *Service) readNonEmpty(ctx context.Context, to *replica, k *key) history.Request {
	r := s.read(ctx, to, k)
	if len(r.Values) > 0 {
		return r
	}
	r.Outcome = history.Unknown
	if r.Error == "" {
		r.Error = "the response is a 404, or lacks the appended value; " +
			"does the service cache what it read before the write?"
	}
	return r
}

// survey returns the service's leases, with the replica that holds each, or nil if that is not evident.
// It also updates s.remaining, and records the owner names that the replicas use.
func (s *Service) survey(ctx context.Context) map[string]*replica {
	ctx, cancel := context.WithTimeout(ctx, s.Recovery)
	defer cancel()
	// The error is ignored: without the list, faults are only aimed less well.
	page, _ := s.Store.List(ctx, lease.ListRequest{Selection: lease.HeldOnly, PageSize: lease.MaxPageSize})
	held := map[string]*replica{}
	for _, result := range page.Results {
		l := result.Record
		if strings.HasPrefix(l.Key, s.OwnPrefix) || strings.HasPrefix(l.Key, ondemand.MemberPrefix) {
			continue
		}
		s.remaining = max(s.remaining, result.Remaining)

		i := slices.IndexFunc(s.all, func(r *replica) bool { return r.owns(l) })
		if i < 0 {
			held[l.Key] = nil
			continue
		}
		owner := s.all[i]
		held[l.Key] = owner
		if !s.owners[l.Owner] {
			s.owners[l.Owner] = true
			owner.record(history.OwnsAs, l.Owner)
		}
	}
	return held
}
