package leasetest

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

var _ lease.Store = (*Memory)(nil)

// Memory is an in-memory [lease.Store] and [lease.Watcher]. It behaves like a single node that is
// always the leader: all reads are linearizable, and an outcome is never unknown. It has no key
// limit and is safe for concurrent use. Create one with [NewMemory].
//
// A call whose context is already done has no effect and returns [lease.ErrUnavailable]. A wait
// whose context is canceled returns a [*lease.HeldError]. Both also wrap the context's cause.
//
// Wait durations use package time instead of the store's clock. An expired lease is handed to a
// waiter within 100 ms.
type Memory struct {
	clock  lease.Clock
	origin lease.Instant // the instant at which clock's monotonic reading is 0
	// cluster is a random ID that distinguishes this store's watch positions.
	cluster string

	mu sync.Mutex
	// index is the number of the latest log entry. A Memory has no Raft log, but it numbers each batch of
	// mutations as a cluster would, for histories and watches.
	index        uint64
	historyCount uint64 // how many history entries were ever added
	keys         map[string]*keyState
	waitQueues   map[string][]*waiter // by key, in arrival order
	log          []logged             // the history of all keys, at most maxLogged entries
	events       events               // for watches
	sessions     sessions
}

// keyState is the stored state of one key.
type keyState struct {
	record    lease.Record
	requestID string // of the current grant
	history   keyHistory
	released  bool // the latest lease was released, possibly with a delay
}

// NewMemory returns an empty store that runs on clock. Its cluster clock starts at
// clock's time of day and follows its monotonic reading.
func NewMemory(clock lease.Clock) *Memory {
	start := lease.Instant(clock.Wall().UnixNano())
	return &Memory{
		clock:      clock,
		origin:     start.Add(-clock.Monotonic()),
		cluster:    "memory-" + fmt.Sprintf("%016x", rand.Uint64()),
		keys:       map[string]*keyState{},
		waitQueues: map[string][]*waiter{},
		sessions:   sessions{byID: map[lease.SessionID]*session{}},
	}
}

// Acquire implements [lease.Store].
func (m *Memory) Acquire(ctx context.Context, req lease.AcquireRequest) (lease.Result, error) {
	if req.Wait != 0 {
		return m.wait(ctx, req)
	}
	return m.applyOne(ctx, protocol.MutationOf(req))
}

// Renew implements [lease.Store].
func (m *Memory) Renew(ctx context.Context, req lease.RenewRequest) (lease.Result, error) {
	return m.applyOne(ctx, protocol.MutationOf(req))
}

// Release implements [lease.Store].
func (m *Memory) Release(ctx context.Context, req lease.ReleaseRequest) (lease.Result, error) {
	if req.To != "" {
		return m.releaseTo(ctx, req)
	}
	return m.applyOne(ctx, protocol.MutationOf(req))
}

// Forget implements [lease.Store].
func (m *Memory) Forget(ctx context.Context, req lease.ForgetRequest) (lease.Result, error) {
	return m.applyOne(ctx, protocol.MutationOf(req))
}

// BatchRenew implements [lease.Store]. All renewals share one timestamp and index. An invalid
// renewal does not affect the others.
func (m *Memory) BatchRenew(ctx context.Context, reqs []lease.RenewRequest) ([]lease.Outcome, error) {
	if len(reqs) > lease.MaxBatchRenew {
		return nil, &lease.InvalidError{
			Field:   "renewals",
			Problem: fmt.Sprintf("has %d", len(reqs)),
			Limit:   fmt.Sprintf("at most %d", lease.MaxBatchRenew),
		}
	}
	batch := make([]protocol.Mutation, len(reqs))
	for i, req := range reqs {
		batch[i] = protocol.MutationOf(req)
	}
	return m.apply(ctx, batch)
}

// BatchRelease implements [lease.Store]. All releases share one timestamp. An invalid release does
// not affect the others.
func (m *Memory) BatchRelease(ctx context.Context, reqs []lease.ReleaseRequest) ([]lease.Outcome, error) {
	if len(reqs) > lease.MaxBatchRelease {
		return nil, &lease.InvalidError{
			Field:   "releases",
			Problem: fmt.Sprintf("has %d", len(reqs)),
			Limit:   fmt.Sprintf("at most %d", lease.MaxBatchRelease),
		}
	}

	all := make([]lease.Outcome, len(reqs))
	var valid []protocol.Mutation
	var indexes []int // where each valid release is in reqs
	for i, req := range reqs {
		if err := protocol.ValidateReleaseInBatch(req); err != nil {
			all[i].Err = err
			continue
		}
		valid = append(valid, protocol.MutationOf(req))
		indexes = append(indexes, i)
	}

	outcomes, err := m.apply(ctx, valid)
	if err != nil {
		return nil, err
	}
	for i, outcome := range outcomes {
		all[indexes[i]] = outcome
	}
	return all, nil
}

func (m *Memory) applyOne(ctx context.Context, mutation protocol.Mutation) (lease.Result, error) {
	if err := mutation.Validate(); err != nil {
		return lease.Result{}, err
	}
	outcomes, err := m.apply(ctx, []protocol.Mutation{mutation})
	if err != nil {
		return lease.Result{}, err
	}
	return outcomes[0].Result, outcomes[0].Err
}

// apply applies a batch as one log entry.
func (m *Memory) apply(ctx context.Context, batch []protocol.Mutation) ([]lease.Outcome, error) {
	if err := contextError(ctx); err != nil {
		return nil, err
	}
	m.mu.Lock()
	defer m.mu.Unlock()

	// If a key has expired, its waiters take precedence over this batch.
	for _, mutation := range batch {
		m.grantIfFreeLocked(mutation.Key)
	}
	at := m.beginEntryLocked()
	outcomes := make([]lease.Outcome, len(batch))
	for i, mutation := range batch {
		outcomes[i] = m.decideLocked(at, mutation)

		// A release passes the key to the first waiter in the same entry, unless it keeps the key taken for a while.
		released := mutation.Op == lease.OpRelease && outcomes[i].Err == nil
		keyIsFree := released && outcomes[i].Result.Remaining <= 0
		if !keyIsFree {
			continue
		}
		if w := m.firstWaiterLocked(mutation.Key, anyOwner); w != nil {
			m.grantLocked(at, w)
		}
	}
	return outcomes, nil
}

// entryTime is when a log entry is applied, on the cluster clock and as a time of day.
type entryTime struct {
	now  lease.Instant
	wall time.Time
}

// decideLocked applies one mutation by the rules of [decide], and updates the sessions, history and events.
func (m *Memory) decideLocked(at entryTime, mutation protocol.Mutation) lease.Outcome {
	if err := mutation.Validate(); err != nil {
		return lease.Outcome{Err: err}
	}
	m.expireLocked(at)
	before := keyState{record: lease.Record{Key: mutation.Key}}
	if state, known := m.keys[mutation.Key]; known {
		before = *state
	}

	after, changed, err := decide(before, mutation, at.now)
	if err != nil {
		return lease.Outcome{Err: err}
	}
	// A renewal can attach the lease to a session. Any other change takes the lease out of its session.
	if mutation.Op == lease.OpRenew {
		attached := m.sessions.attach(&after.record, mutation, at.now)
		changed = changed || attached
	} else if changed {
		m.sessions.detach(&after.record)
	}

	if changed || mutation.Op == lease.OpRenew { // the history includes no-op renewals
		entry := m.logLocked(at, after.record, mutation)
		after.history = before.history.with(entry)
		m.keys[mutation.Key] = &after
		m.events.recordChange(at, m.index, mutation.Op, before.record, after.record)
	}

	result := resultOfMutation(mutation, after.record, at.now)
	result.Changed = changed
	return lease.Outcome{Result: result}
}

// resultOfMutation is like [resultAt]. But as in a cluster, the result of a renewal omits the attributes, and Remaining
// is at most the requested TTL.
func resultOfMutation(mutation protocol.Mutation, record lease.Record, now lease.Instant) lease.Result {
	result := resultAt(record, now)
	if mutation.Op == lease.OpRenew {
		result.Record.Attributes = nil
	}
	if mutation.TTL > 0 {
		result.Remaining = min(result.Remaining, mutation.TTL)
	}
	return result
}

func (m *Memory) nowLocked() lease.Instant { return m.origin.Add(m.clock.Monotonic()) }

// resultAt returns a result that shares no memory with the store.
func resultAt(record lease.Record, now lease.Instant) lease.Result {
	record.Attributes = maps.Clone(record.Attributes)
	return lease.Result{Record: record, Now: now, Remaining: record.RemainingAt(now)}
}

// contextError returns ErrUnavailable with the cause if ctx is done.
func contextError(ctx context.Context) error {
	if ctx.Err() != nil {
		return fmt.Errorf("%w: %w", lease.ErrUnavailable, context.Cause(ctx))
	}
	return nil
}
