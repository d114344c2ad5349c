package service

import (
	"context"
	"slices"
)

// chooseVictim returns the replica to aim a fault at, and its keys under load. If it has none that can be
// identified, it returns all keys under load.
func (s *Service) chooseVictim(ctx context.Context) (*replica, []*key) {
	ownerOf := s.surveyLeases(ctx)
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
