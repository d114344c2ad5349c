package ondemand

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/leasenode/leasenode/internal/protocol/roster"
	"github.com/leasenode/leasenode/lease"
)

// ReplicaInfo is what a replica has last published about itself.
type ReplicaInfo struct {
	Peer
	// Accepting is false while it is full, draining or not in [ModeNormal]. Suspect means that its latest keys have
	// failed to start.
	Accepting, Draining, Suspect bool
	// Priority is its [Config.Priority], which the others disregard while it is Suspended.
	Priority  int
	Suspended bool
	// Leads is the key that it holds, if that is the only one in its [Config.Keys].
	Leads string
	// FailbackDue means that a peer will offer it listed keys for its priority, after FailbackIn. That is 0 once the
	// handover has begun.
	FailbackDue bool
	FailbackIn  time.Duration
}

// Inspect returns the replicas of a service, ordered by address and owner. One that has lost its host remains for up to
// a TTL, and any other for 2 s. It needs permission to read the keys and the prefix of [Config.Service], and returns the
// errors of the store.
func Inspect(ctx context.Context, store lease.Store, service string) ([]ReplicaInfo, error) {
	members, now, err := roster.List(ctx, store, service)
	if err != nil {
		return nil, err
	}
	leaders, err := roster.Leaders(ctx, store, members)
	if err != nil {
		return nil, err
	}

	replicas := make([]ReplicaInfo, len(members))
	for i, m := range members {
		replicas[i] = ReplicaInfo{
			Name: m.Name, Owner: m.Owner, Address: m.Address, Status: m.Status,
			Accepting: m.Accepting, Draining: m.Draining, Suspect: m.Suspect,
			Priority: m.Priority, Suspended: m.Failing, Leads: leaders[m.Owner],
		}
		if giver := slices.IndexFunc(members, func(g roster.Member) bool { return g.Failback.To == m.Name }); giver >= 0 {
			replicas[i].FailbackDue = true
			replicas[i].FailbackIn = max(0, members[giver].Failback.At.Sub(now))
		}
	}
	slices.SortFunc(replicas, func(a, b ReplicaInfo) int {
		return cmp.Or(cmp.Compare(a.Address, b.Address), cmp.Compare(a.Owner, b.Owner))
	})
	return replicas, nil
}

func memberPrefixOf(service string) string { return roster.PrefixOf(service) }
