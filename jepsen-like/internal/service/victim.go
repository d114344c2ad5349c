package service

import (
	"context"
	"slices"
)

// The harness sends requests for a few keys all the time. Those are "under load", and are listed in s.keys. It also
// creates many keys that then stay idle. A fault tests most if it hits a replica that owns keys under load.

// chooseVictim returns the replica to aim a fault at, and the keys under load that it owns. If it is not known to own
// any, the result has all keys under load.
func (s *Service) chooseVictim(ctx context.Context) (*replica, []*key) {
	ownerOf := s.surveyLeases(ctx) // by the key of the lease
	victim := s.busiestReplica(ownerOf)
	var owned []*key
	for _, k := range s.keys {
		if ownerOf[*k.lease.Load()] == victim {
			owned = append(owned, k)
		}
	}
	if len(owned) == 0 {
		return victim, s.keys
	}
	return victim, owned
}

// busiestReplica returns the replica whose leases weigh most, or a random one if none has a lease.
func (s *Service) busiestReplica(ownerOf map[string]*replica) *replica {
	weight := map[*replica]int{}
	busiest := s.replicas[s.random.IntN(len(s.replicas))]
	for leaseKey, r := range ownerOf {
		weight[r] += s.weightOf(leaseKey)
		if slices.Contains(s.replicas, r) && weight[r] > weight[busiest] {
			busiest = r
		}
	}
	return busiest
}

// weightOf makes one key under load count for more than all the idle keys that a run creates.
func (s *Service) weightOf(leaseKey string) int {
	if slices.ContainsFunc(s.keys, func(k *key) bool { return *k.lease.Load() == leaseKey }) {
		return maxCreatedKeys + 1
	}
	return 1
}
