package shards

import (
	"cmp"
	"slices"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/lease"
)

// Status is what a replica has and waits for: see [Shards.Status].
type Status struct {
	// Member is this replica's name.
	Member string
	// IsMember says that the lease of its membership is held. If it is not, MemberHeld says
	// which other process has the name, or MemberErr why the store does not give it, if
	// either is known.
	IsMember   bool
	MemberHeld *lease.HeldError
	MemberErr  error
	// Members are the replicas that keys are assigned to. Joining are those still within
	// [Config.JoinDelay], and Mismatched those configured with a different key list. All three are
	// sorted.
	Members, Joining, Mismatched []string
	// Shards are the keys that this replica has or tries to have, in order.
	Shards []Shard
	// Leases counts what has become of the leases, that of the membership among them.
	Leases holder.Stats
}

// Shard is one key of a [Status].
type Shard struct {
	Key   string
	State State
	// Epoch is that of the lease, if it is Working or Moving; else 0. Whether the lease is
	// held, the work asks the lease.
	Epoch uint64
	// To is the member that gets the key, if it is Moving or is about to, and if that is
	// known.
	To string
	// Held says who has the key, and the place in the queue for it, if it is Waiting and
	// that is known.
	Held *lease.HeldError
	// Err is why it is Pausing; nil if the work has returned nil.
	Err error
}

// Status returns what this replica has and waits for now, for people and metrics: nothing
// follows from it for an act. It is zero but for Member while the replica does not run.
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
		s.To = sh.replica.shares.to(sh.index)
	}
	return s
}
