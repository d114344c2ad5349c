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
	before := s.surveyLeases(ctx)
	s.keys = append(s.keys, k)

	// Read first, to catch a service that goes on remembering that the key did not exist.
	if err := s.retryUntilServed(ctx, k, s.read); err != nil {
		return fmt.Errorf("--read of a new key got no 2xx or 404: %w", err)
	}
	if err := s.retryUntilServed(ctx, k, s.append); err != nil {
		return fmt.Errorf("--append got no 2xx: %w", err)
	}

	// A lease protects this key if it is the only new one, the only one at all, or named after the key.
	after := s.surveyLeases(ctx)
	for name := range after {
		_, existed := before[name]
		onlyNewLease := !existed && len(after) == len(before)+1
		onlyLease := len(after) == 1
		if onlyNewLease || onlyLease || strings.Contains(name, k.name) {
			k.lease.Store(&name)
		}
	}

	if err := s.retryUntilServed(ctx, k, s.readNonEmpty); err != nil {
		return fmt.Errorf("--read did not return the appended value: %w", err)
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

// surveyLeases maps the key of each lease that the service holds to its replica, or to nil if the replica
// cannot be identified.
//
// It also raises s.leaseTTL, the estimate of the service's TTL, and records which replica uses each owner name,
// for the report.
func (s *Service) surveyLeases(ctx context.Context) map[string]*replica {
	ctx, cancel := context.WithTimeout(ctx, s.Patience)
	defer cancel()
	// The error is ignored: without the list, faults are only aimed less well.
	page, _ := s.Store.List(ctx, lease.ListRequest{Selection: lease.HeldOnly, PageSize: lease.MaxPageSize})
	ownerOf := map[string]*replica{}
	for _, result := range page.Results {
		l := result.Record
		// Skip the harness's own leases, and those by which replicas announce that they exist.
		if strings.HasPrefix(l.Key, s.OwnPrefix) || strings.HasPrefix(l.Key, ondemand.MemberPrefix) {
			continue
		}
		s.leaseTTL = max(s.leaseTTL, result.Remaining)

		i := slices.IndexFunc(s.all, func(r *replica) bool { return r.owns(l) })
		if i < 0 {
			ownerOf[l.Key] = nil
			continue
		}
		owner := s.all[i]
		ownerOf[l.Key] = owner
		if !s.owners[l.Owner] {
			s.owners[l.Owner] = true
			owner.record(history.OwnsAs, l.Owner)
		}
	}
	return ownerOf
}
