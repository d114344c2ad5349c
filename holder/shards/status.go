package shards

import (
	"cmp"
	"slices"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/lease"
)

// Status is a snapshot of a replica; see [Shards.Status].
type Status struct {
	// Member is this replica's name.
	Member string
	// IsMember reports whether the membership lease is held. If not, MemberHeld identifies the
	// process that is using the name, or MemberErr is the error from the store, if either is known.
	IsMember   bool
	MemberHeld *lease.HeldError
	MemberErr  error
	// Members are the replicas that keys are assigned to. Joining are those still within
	// [Config.JoinDelay], and Mismatched those configured with a different key list. All three are
	// sorted.
	Members, Joining, Mismatched []string
	// Shards lists the keys that this replica owns or is acquiring, sorted by key.
	Shards []Shard
	// Leases holds the counters for all leases, including the membership lease.
	Leases holder.Stats
}

// Shard is one key of a [Status].
type Shard struct {
	Key   string
	State State
	// Epoch is the lease's epoch while Working or Moving, and otherwise 0. It does not imply that
	// the lease is held.
	Epoch uint64
	// To is the destination of a key that is moving or queued to move, if known.
	To string
	// Held reports the current owner and the queue position while Waiting, if known.
	Held *lease.HeldError
	// Err is the reason for BackingOff. It is nil if the work returned nil.
	Err error
}

// Status returns a snapshot for monitoring. Do not use it to decide ownership. If the replica is
// not running, only Member is set.
func (s *Shards) Status() Status {
	s.mu.Lock()
	r := s.replica
	s.mu.Unlock()
	if r == nil {
		return Status{Member: s.config.Member}
	}
	return r.status()
}

func (r *replica) status() Status {
	r.mu.Lock()
	defer r.mu.Unlock()
	live, _ := r.members.split(r.keys.id)
	s := Status{
		Member: r.config.Member, MemberHeld: r.membership.held, MemberErr: r.membership.err,
		IsMember: r.membership.lease != nil && r.membership.lease.Held(),
		Members:  slices.Clone(r.counted), Mismatched: slices.Clone(r.others), Leases: r.holder.Stats(),
	}
	for _, name := range live {
		if _, counted := slices.BinarySearch(r.counted, name); !counted {
			s.Joining = append(s.Joining, name)
		}
	}
	slices.Sort(s.Joining)
	for _, sh := range r.shards {
		s.Shards = append(s.Shards, sh.statusLocked())
	}
	slices.SortFunc(s.Shards, func(a, b Shard) int { return cmp.Compare(a.Key, b.Key) })
	return s
}

func (sh *shard) statusLocked() Shard {
	s := Shard{Key: sh.key(), State: sh.state, Held: sh.held, Err: sh.err}
	if sh.lease != nil {
		s.Epoch = sh.lease.Epoch()
	}
	if sh.state == Moving || sh.leaving {
		s.To = sh.replica.assignment.to(sh.index)
	}
	return s
}
