package historytest

import (
	"context"
	"slices"
	"time"

	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// The admin operations are evict, which revokes a lease, and retire, which deletes the record of a free key. A
// key has a "floor" once its owner has called Forget, to declare its data erased. Retiring such a key loses
// that information, so it needs an explicit request.

// Rule is a rule for admin operations that a run can disable.
type Rule string

// The rules.
const (
	NoRenewalOfTheEvicted Rule = "an evicted lease is not renewed"
	ImmediateEvictionEnds Rule = "an immediate eviction ends the lease"
	EvictionAtEndWaits    Rule = "a graceful eviction lets the lease expire"
	BaseEpoch             Rule = "a key without a record begins after all retired epochs"
	HeldStays             Rule = "a key that is held is not retired"
	FloorStays            Rule = "a key with a floor is retired only on explicit request"
	RetiredIsGone         Rule = "a retired key has no record"
	EvictionIsKept        Rule = "the history has evictions"
)

// adminStore is a small lease store that supports admin operations. One of its rules can be disabled,
// to test that the checkers notice. It is not safe for concurrent use.
type adminStore struct {
	now     func() lease.Instant
	without Rule   // the disabled rule, if any
	index   uint64 // of the last log entry
	base    uint64 // the highest retired epoch
	keys    map[string]*keyState
	history []lease.HistoryEntry // without those of keys that were retired later
}

// keyState is a record with the owners and request IDs of its grants.
type keyState struct {
	lease.Record
	grants [][2]string // owner and request ID, oldest first
}

// follows reports whether the rule r is enabled.
func (s *adminStore) follows(r Rule) bool { return s.without != r }

// do decides m, as one log entry.
func (s *adminStore) do(m protocol.Mutation) (lease.Result, error) {
	s.index++
	k := s.keys[m.Key]
	if k == nil {
		k = &keyState{Key: m.Key}
	}
	switch m.Op {
	case lease.OpAcquire:
		return s.acquire(m, k)
	case lease.OpEvict:
		return s.evict(m, k)
	case lease.OpRetire:
		return s.retire(m, k)
	default:
		return s.applyAsOwner(m, k)
	}
}

// acquire grants a free key. A retry, which has a known request ID, gets its grant again while that is live.
func (s *adminStore) acquire(m protocol.Mutation, k *keyState) (lease.Result, error) {
	now := s.now()
	left := k.RemainingAt(now)
	request := [2]string{m.Owner, m.RequestID}
	isRetry := m.RequestID != "" && slices.Contains(k.grants, request)
	retriesCurrentGrant := isRetry && k.grants[len(k.grants)-1] == request
	switch {
	case retriesCurrentGrant && left > 0 && !k.Evicted:
		return lease.Result{Record: k.Record, Now: now, Remaining: min(left, m.TTL)}, nil
	case isRetry:
		return lease.Result{}, &lease.LostError{Record: k.Record, Remaining: left}
	case left > 0:
		return lease.Result{}, &lease.HeldError{Record: k.Record, Remaining: left}
	case k.Epoch == 0 && s.follows(BaseEpoch):
		k.Epoch = s.base // a new key starts above all retired epochs, so that none repeats
	}

	s.keys[m.Key] = k
	k.Epoch++
	k.Owner = m.Owner
	k.Evicted = false
	k.LeaseUntil = now.Add(m.TTL)
	k.grants = append(k.grants, request)
	return s.recordChange(m, k, m.TTL)
}

// applyAsOwner applies a renew, release or forget.
func (s *adminStore) applyAsOwner(m protocol.Mutation, k *keyState) (lease.Result, error) {
	now := s.now()
	left := k.RemainingAt(now)
	namesCurrentGrant := k.Epoch > 0 && k.Epoch == m.Epoch && k.Owner == m.Owner
	evicted := m.Op == lease.OpRenew && k.Evicted && s.follows(NoRenewalOfTheEvicted)
	tooLate := left == 0 && m.Op != lease.OpRelease // releasing one's own expired lease succeeds
	if !namesCurrentGrant || tooLate || evicted {
		return lease.Result{}, &lease.LostError{Record: k.Record, Remaining: left}
	}

	before := k.Record
	switch m.Op {
	case lease.OpRenew:
		k.LeaseUntil = max(k.LeaseUntil, now.Add(m.TTL))
		left = m.TTL
	case lease.OpRelease:
		k.LeaseUntil = min(k.LeaseUntil, now)
		left = 0
	default:
		k.ForgottenAtEpoch = k.Epoch
	}

	// A renewal enters the history even if it changes nothing. The other operations do not.
	changed := k.LeaseUntil != before.LeaseUntil || k.ForgottenAtEpoch != before.ForgottenAtEpoch
	if !changed && m.Op != lease.OpRenew {
		return lease.Result{Record: k.Record, Now: now, Remaining: left}, nil
	}
	result, err := s.recordChange(m, k, left)
	result.Changed = changed
	return result, err
}

// evict forbids further renewals of a lease. An immediate eviction also ends it.
func (s *adminStore) evict(m protocol.Mutation, k *keyState) (lease.Result, error) {
	now := s.now()
	left := k.RemainingAt(now)
	immediate := m.Mode == lease.EvictNow
	switch {
	case k.Epoch == 0 || k.Epoch != m.Epoch:
		return lease.Result{}, &lease.LostError{Record: k.Record, Remaining: left}
	case left == 0 || (k.Evicted && !immediate): // there is nothing left to do
		return lease.Result{Record: k.Record, Now: now, Remaining: left}, nil
	}
	k.Evicted = true
	if (immediate && s.follows(ImmediateEvictionEnds)) || !s.follows(EvictionAtEndWaits) {
		k.LeaseUntil = now
	}
	return s.recordChange(m, k, k.RemainingAt(now))
}

// retire deletes the record and the history of a free key.
func (s *adminStore) retire(m protocol.Mutation, k *keyState) (lease.Result, error) {
	now := s.now()
	switch {
	case k.Epoch == 0:
		return lease.Result{Record: k.Record, Now: now}, nil
	case !k.ExpiredAt(now) && s.follows(HeldStays):
		return lease.Result{}, &lease.HeldError{Record: k.Record, Remaining: k.RemainingAt(now)}
	case k.ForgottenAtEpoch > 0 && m.Mode != lease.RetireWithFloor && s.follows(FloorStays):
		return lease.Result{}, &lease.InUseError{Key: m.Key, Problem: "it has a forgotten floor"}
	}
	s.base = max(s.base, k.Epoch)
	s.history = slices.DeleteFunc(s.history, func(e lease.HistoryEntry) bool {
		return e.Key == m.Key && e.Op != lease.OpRetire
	})
	if s.follows(RetiredIsGone) {
		delete(s.keys, m.Key)
	}
	return s.recordChange(m, k, 0)
}

// recordChange adds m to the history, and returns the result of a mutation that took effect.
func (s *adminStore) recordChange(m protocol.Mutation, k *keyState, remaining time.Duration) (lease.Result, error) {
	if m.Op != lease.OpEvict || s.follows(EvictionIsKept) {
		s.history = append(s.history, lease.HistoryEntry{
			Index: s.index,
			Op:    m.Op,
			Key:   m.Key,
			Owner: k.Owner,
			Epoch: k.Epoch,
			By:    m.By,
			At:    s.now(),
		})
	}
	return lease.Result{Record: k.Record, Now: s.now(), Remaining: remaining, Changed: true}, nil
}

// The methods of a store that the clients use.

func (s *adminStore) Acquire(_ context.Context, r lease.AcquireRequest) (lease.Result, error) {
	return s.do(protocol.MutationOf(r))
}

func (s *adminStore) Renew(_ context.Context, r lease.RenewRequest) (lease.Result, error) {
	return s.do(protocol.MutationOf(r))
}

func (s *adminStore) Release(_ context.Context, r lease.ReleaseRequest) (lease.Result, error) {
	return s.do(protocol.MutationOf(r))
}

func (s *adminStore) Forget(_ context.Context, r lease.ForgetRequest) (lease.Result, error) {
	return s.do(protocol.MutationOf(r))
}

func (s *adminStore) Get(_ context.Context, r lease.GetRequest) (lease.Result, error) {
	now := s.now()
	if k := s.keys[r.Key]; k != nil {
		return lease.Result{Record: k.Record, Now: now, Remaining: k.RemainingAt(now)}, nil
	}
	return lease.Result{Record: lease.Record{Key: r.Key}, Now: now}, nil
}
