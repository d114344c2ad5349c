package fsm_test

import (
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/state/query"
	"github.com/leasenode/leasenode/lease"
)

// These tests apply a random log both to the FSM and to a simple model, and compare the outcomes.
// model_session_test.go has the sessions of the model.

// modelSettings has small limits, so that the property tests reach them.
var modelSettings = fsm.Settings{MaxKeys: 3, MaxSessions: 3, HistoryGrants: 2, HistoryRenewals: 2, HistoryOperations: 6}

// model is a second, minimal implementation of the lease rules. Throughout this file, w is the model, and k is its
// state for one key. A key that was never granted has epoch 0.
type model struct {
	now  lease.Instant
	base uint64 // the highest epoch of a retired (deleted) key; new keys start above it
	keys map[string]*modelKey

	sessions    []*modelSession
	lastSession lease.SessionID
}

type modelKey struct {
	lease.Record
	first    uint64         // the epoch before the first grant
	attempts []modelAttempt // one for each grant
	released bool           // the latest grant was released, which can leave the key taken for a while
}

// modelAttempt identifies an acquire, so that its retries can be recognized.
type modelAttempt struct{ owner, requestID string }

// ownedBy reports whether m names the owner and the epoch of the latest grant.
func (k *modelKey) ownedBy(m protocol.Mutation) bool {
	return k.Epoch > 0 && k.Owner == m.Owner && k.Epoch == m.Epoch
}

func (w *model) held(k *modelKey) bool { return w.now < k.LeaseUntil }

func (w *model) left(k *modelKey) time.Duration { return max(0, k.LeaseUntil.Sub(w.now)) }

// decide applies m to the model. The verdict is "done" if m has changed the record, "found" if it has succeeded
// without a change, and otherwise the name of the rejection. For example, an acquire of a free key is "done", its
// retry is "found", and another owner's acquire is then "held".
func (w *model) decide(m protocol.Mutation) (verdict string, remaining time.Duration) {
	if m.Validate() != nil {
		return "invalid", 0
	}
	k := w.keys[m.Key]
	if k == nil {
		k = &modelKey{first: w.base}
	}
	switch m.Op {
	case lease.OpAcquire:
		return w.decideAcquire(k, m)
	case lease.OpRenew:
		return w.decideRenew(k, m)
	case lease.OpRelease:
		return w.decideRelease(k, m)
	case lease.OpForget:
		return w.decideForget(k, m)
	case protocol.OpDetach:
		return w.decideDetach(k, m)
	case lease.OpEvict:
		return w.decideEvict(k, m)
	case lease.OpRetire:
		return w.decideRetire(k, m)
	default:
		panic("not an operation on a key: " + m.Op.String())
	}
}

func (w *model) decideAcquire(k *modelKey, m protocol.Mutation) (verdict string, remaining time.Duration) {
	attempt := modelAttempt{owner: m.Owner, requestID: m.RequestID}
	remembered := k.attempts[max(0, len(k.attempts)-int(modelSettings.HistoryGrants)):] // still in the history
	repeatsCurrentGrant := w.held(k) && k.attempts[len(k.attempts)-1] == attempt
	switch {
	case m.RequestID != "" && repeatsCurrentGrant && !k.Evicted && !k.released:
		return "found", min(w.left(k), m.TTL)
	case m.RequestID != "" && slices.Contains(remembered, attempt):
		return "lost", w.left(k)
	case w.held(k):
		return "held", w.left(k)
	case k.Epoch == 0 && len(w.keys) == int(modelSettings.MaxKeys):
		return "exhausted", 0
	default:
		w.detach(k)
		k.attempts = append(k.attempts, attempt)
		k.released = false
		k.Record = lease.Record{
			Key:              m.Key,
			Owner:            m.Owner,
			Epoch:            k.first + uint64(len(k.attempts)),
			LeaseUntil:       w.now.Add(m.TTL),
			ForgottenAtEpoch: k.ForgottenAtEpoch,
			Attributes:       m.Attributes,
		}
		w.keys[m.Key] = k
		return "done", m.TTL
	}
}

func (w *model) decideRenew(k *modelKey, m protocol.Mutation) (verdict string, remaining time.Duration) {
	// A renewal attaches its lease if it names a live session of its caller, which has room and lacks the lease so far.
	session := w.usable(m)
	attaches := session != nil && k.Session != m.Session && w.hasCapacity(session)
	switch {
	case !k.ownedBy(m) || !w.held(k) || k.Evicted || k.released:
		return "lost", w.left(k)
	case attaches:
		w.detach(k)
		session.Leases++
		k.Session = m.Session
		k.LeaseUntil = max(k.LeaseUntil, w.now.Add(m.TTL), session.Until)
		return "done", m.TTL
	case w.now.Add(m.TTL) > k.LeaseUntil:
		k.LeaseUntil = w.now.Add(m.TTL)
		return "done", m.TTL
	default:
		return "found", min(w.left(k), m.TTL)
	}
}

func (w *model) decideRelease(k *modelKey, m protocol.Mutation) (verdict string, remaining time.Duration) {
	switch {
	case !k.ownedBy(m):
		return "lost", w.left(k)
	case w.held(k) && (m.Keep == 0 || !k.released):
		w.detach(k)
		k.LeaseUntil = min(k.LeaseUntil, w.now.Add(m.Keep))
		k.released = true
		return "done", w.left(k)
	default:
		return "found", w.left(k)
	}
}

// decideForget declares that all state written up to the current epoch is erased.
func (w *model) decideForget(k *modelKey, m protocol.Mutation) (verdict string, remaining time.Duration) {
	switch {
	case !k.ownedBy(m) || !w.held(k) || k.released:
		return "lost", w.left(k)
	case k.ForgottenAtEpoch < k.Epoch:
		w.detach(k)
		k.ForgottenAtEpoch = k.Epoch
		return "done", w.left(k)
	default:
		return "found", w.left(k)
	}
}

func (w *model) decideDetach(k *modelKey, m protocol.Mutation) (verdict string, remaining time.Duration) {
	switch {
	case w.usable(m) == nil:
		return "session lost", 0
	case k.Session != m.Session:
		return "found", w.left(k)
	default:
		w.detach(k)
		return "done", w.left(k)
	}
}

func (w *model) decideEvict(k *modelKey, m protocol.Mutation) (verdict string, remaining time.Duration) {
	switch {
	case k.Epoch == 0 || k.Epoch != m.Epoch:
		return "lost", w.left(k)
	case !w.held(k) || (k.Evicted && m.Mode == lease.EvictAtEnd):
		return "found", w.left(k)
	default:
		w.detach(k)
		k.Evicted = true
		if m.Mode == lease.EvictNow {
			k.LeaseUntil = w.now
		}
		return "done", w.left(k)
	}
}

// decideRetire deletes the record of a free key. That would also lose its ForgottenAtEpoch, or "floor", so a key that
// has one needs the mode RetireWithFloor. So does a key with the permanent attribute.
func (w *model) decideRetire(k *modelKey, m protocol.Mutation) (verdict string, remaining time.Duration) {
	usedRecently := m.Mode == protocol.RetireIdle && w.now.Sub(k.LeaseUntil) < time.Minute
	permanent := k.ForgottenAtEpoch > 0 || k.Attributes[lease.PermanentAttribute] != ""
	switch {
	case k.Epoch == 0:
		return "found", 0
	case w.held(k):
		return "held", w.left(k)
	case usedRecently || (permanent && m.Mode != lease.RetireWithFloor):
		return "in use", 0
	default:
		w.detach(k)
		w.base = max(w.base, k.Epoch)
		delete(w.keys, m.Key)
		return "done", 0
	}
}

// verdictOf translates an outcome of the FSM to the results of [model.decide].
func verdictOf(o protocol.Outcome) (string, time.Duration) {
	switch err := o.Err.(type) {
	case nil:
		if o.Result.Changed {
			return "done", o.Result.Remaining
		}
		return "found", o.Result.Remaining
	case *lease.HeldError:
		return "held", err.Remaining
	case *lease.LostError:
		return "lost", err.Remaining
	case *lease.SessionLostError:
		return "session lost", 0
	case *lease.ExhaustedError:
		return "exhausted", 0
	case *lease.InUseError:
		return "in use", 0
	case *lease.InvalidError:
		return "invalid", 0
	default:
		return err.Error(), 0
	}
}

// scale is the magnitude of the values in a random log. The rules are the same at every scale.
type scale struct {
	unit time.Duration // of TTLs, which have up to 1,000 units, and of the clock's steps
	base uint64        // epochs and session IDs begin above it
	// long makes names as long as they may be, so that they differ only at the end, and adds long entries.
	long bool
}

// scales cross the limits of TTLs, and those of narrower types.
func scales() (all []scale) {
	for _, unit := range []time.Duration{time.Millisecond, 100 * time.Millisecond, lease.MaxTTL / 1000} {
		for _, base := range []uint64{0, 1<<32 - 2, 1<<53 - 2} {
			all = append(all, scale{unit: unit, base: base, long: len(all)%2 == 1})
		}
	}
	return all
}

func drawScale(t *rapid.T) scale { return rapid.SampledFrom(scales()).Draw(t, "scale") }

func (s scale) name(name string, maxBytes int) string {
	if !s.long || name == "" {
		return name
	}
	return strings.Repeat("_", maxBytes-len(name)) + name
}

// drawMutation returns a random mutation. It draws from few values, so that mutations collide. A value that is
// listed twice is more likely.
func (s scale) drawMutation(t *rapid.T) protocol.Mutation {
	m := protocol.Mutation{
		Op: rapid.SampledFrom([]lease.Op{
			lease.OpRenew, lease.OpAcquire, protocol.OpOpenSession, protocol.OpRenewSession, lease.OpRenew,
			lease.OpRelease, lease.OpForget, lease.OpEvict, lease.OpRetire, protocol.OpDetach,
		}).Draw(t, "op"),
		Key:   s.name(rapid.SampledFrom([]string{"a", "a/", "b", "c"}).Draw(t, "key"), lease.MaxKeyBytes),
		Owner: s.name(rapid.SampledFrom([]string{"x", "x", "y"}).Draw(t, "owner"), lease.MaxOwnerBytes),
	}
	m.Identity = rapid.SampledFrom([]string{"i", "i", "i", ""}).Draw(t, "identity")
	if m.Op == lease.OpRenew || m.Op == protocol.OpDetach || m.Op == protocol.OpRenewSession {
		m.Session = rapid.SampledFrom([]lease.SessionID{1, 2, 0, 3}).Draw(t, "session")
	}
	switch m.Op {
	case lease.OpEvict, lease.OpRetire, protocol.OpOpenSession, protocol.OpRenewSession, protocol.OpDetach:
		m.By = rapid.SampledFrom([]string{"", "ops"}).Draw(t, "by")
	}
	switch m.Op {
	case protocol.OpOpenSession:
		m.SessionQuota = rapid.Uint64Range(0, 2).Draw(t, "quota")
	case protocol.OpRenewSession:
		m.Acknowledged = rapid.Uint64Range(0, 3).Draw(t, "acknowledged")
	case lease.OpRelease:
		m.Keep = rapid.SampledFrom([]time.Duration{0, 1000, 0, 300}).Draw(t, "keep") * s.unit
	case lease.OpEvict:
		m.Epoch = rapid.Uint64Range(0, 4).Draw(t, "epoch")
		m.Mode = rapid.SampledFrom([]lease.Mode{lease.EvictAtEnd, lease.EvictNow}).Draw(t, "mode")
		m.Owner = ""
		return m
	case lease.OpRetire:
		m.Mode = rapid.SampledFrom([]lease.Mode{protocol.RetireIdle, lease.RetireFree, lease.RetireWithFloor}).Draw(t, "mode")
		m.Owner = ""
		return m
	}
	if m.Op == lease.OpAcquire {
		m.RequestID = rapid.SampledFrom([]string{"", "r1", "r2", "r3"}).Draw(t, "request id")
		m.RequestID = s.name(m.RequestID, lease.MaxRequestIDBytes)
		m.Attributes = rapid.SampledFrom([]map[string]string{
			nil, nil, {lease.PermanentAttribute: "1"}, {lease.PermanentAttribute: ""},
		}).Draw(t, "attributes")
	} else {
		m.Epoch = rapid.Uint64Range(0, 4).Draw(t, "epoch")
	}
	if m.Op == lease.OpAcquire || m.Op == lease.OpRenew || m.Op == protocol.OpOpenSession {
		// 99 is too short in the smallest unit, and 1001 is too long in the largest.
		m.TTL = rapid.SampledFrom([]time.Duration{500, 1000, 100, 99, 1001}).Draw(t, "ttl") * s.unit
	}
	return m
}

// drawLog returns a random log that starts with an opening, the first entry of a leader's term. It also returns the
// mutations of each batch, by log index. That map omits "stale" batches: those stamped with an earlier term, which the
// FSM must reject whole.
func drawLog(t *rapid.T) ([]*raft.Log, map[uint64][]protocol.Mutation) {
	return scale{unit: drawScale(t).unit}.drawLog(t)
}

func (s scale) drawLog(t *rapid.T) ([]*raft.Log, map[uint64][]protocol.Mutation) {
	var logs []*raft.Log
	batches := map[uint64][]protocol.Mutation{}
	index := uint64(0)
	term := uint64(0)
	since := time.Duration(0) // the leader's clock, from the start
	w := &model{base: s.base, keys: map[string]*modelKey{}}
	add := func(kind raft.LogType, data []byte) {
		index++
		if kind == raft.LogCommand {
			fsm.SetEntryVersion(data, fsm.EntryVersion)
		}
		logs = append(logs, &raft.Log{Index: index, Term: term, Type: kind, Data: data})
	}
	pace := rapid.SampledFrom([]time.Duration{1, 10}).Draw(t, "pace") // at 10, a lease lasts for many entries
	// Each entry draws a number from 0 to 19. These five are special, and the others mean an ordinary batch.
	const (
		newTerm = iota
		configuration
		batchAfterGap
		staleBatch
		longBatch
	)
	for range rapid.IntRange(8, 40).Draw(t, "entries") {
		entryKind := 19 - rapid.IntRange(0, 19).Draw(t, "kind") // rapid favors low numbers
		if entryKind == newTerm || term == 0 {
			term++
			add(raft.LogCommand, fsm.EncodeOpening(fsm.Opening{
				Wall:       startTime.Add(time.Duration(index) * time.Hour),
				Settings:   modelSettings,
				EpochFloor: s.base,
			}))
			continue
		}
		if entryKind == configuration {
			add(raft.LogConfiguration, nil)
			continue
		}
		if entryKind == batchAfterGap {
			index += 40 // raft-internal entries, which the FSM never sees
		}
		// The leader's reading sometimes steps back, which the cluster clock must not follow. The wall time runs in the
		// opposite direction, and must affect no outcome.
		since += time.Duration(rapid.IntRange(-300, 900).Draw(t, "step")) * s.unit / pace
		since = max(since, 0)
		stamp := fsm.Stamp{Reading: instant(since), Term: term, Wall: startTime.Add(-since)}
		mutations := rapid.SliceOfN(rapid.Custom(s.drawMutation), 0, 5).Draw(t, "mutations")
		if entryKind == staleBatch {
			stamp.Term--
		} else {
			w.now = max(w.now, stamp.Reading)
			for i := range mutations {
				// Make the mutation likely to succeed, by pointing it at a lease that exists by now.
				w.aim(t, &mutations[i])
			}
			if entryKind == longBatch && s.long { // their positions in the entry exceed a byte
				mutations = append(slices.Repeat([]protocol.Mutation{release("absent", "x", 1)}, 254), mutations...)
			}
			batches[index+1] = mutations
		}
		add(raft.LogCommand, batch(stamp, mutations...))
	}
	return logs, batches
}

func TestApplyMatchesModel(t *testing.T) {
	for _, s := range scales() {
		t.Run(fmt.Sprint(s.unit, ",", s.base), s.testApply)
	}
}

func (s scale) testApply(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		logs, batches := s.drawLog(rt)
		limits := fsm.DefaultLimits()
		limits.BufferRecords = rapid.IntRange(1, 20).Draw(rt, "buffer")
		limits.DelayedBytes = rapid.IntRange(1, 2000).Draw(rt, "delayed")
		m := newMachineWith(t, fsm.Config{Limits: limits})
		w := &model{now: instant(0), base: s.base, keys: map[string]*modelKey{}}
		for _, log := range logs {
			response := m.Apply(log)
			mutations, ok := batches[log.Index]
			if ok {
				stamp, _, err := fsm.DecodeBatch(log.Data)
				require.NoError(rt, err)
				w.now = max(w.now, stamp.Reading)
				compareWithModel(rt, w, mutations, response.([]protocol.Outcome))
				checkSessions(rt, m, w)
			} else if log.Type == raft.LogCommand {
				if _, ok := response.([]protocol.Outcome); ok {
					rt.Fatalf("Apply(entry %d) = %v, want no outcomes for an opening or a stale batch", log.Index, response)
				}
			}
		}
		checkHistories(rt, m, w)
		_, err := m.Verify()
		require.NoError(rt, err)
		require.NoError(rt, m.Close())
	})
}

// A random log seldom has an entry that changes one record several times. This test tries every sequence of three
// mutations of a key and its session as one entry, on a key that is absent, held, or attached to that session.
func TestEverySequenceInOneEntryMatchesModel(t *testing.T) {
	m := openMachine(t, modelSettings)
	w := &model{keys: map[string]*modelKey{}}
	apply := func(after time.Duration, mutations ...protocol.Mutation) {
		m.since += after
		w.now = instant(m.since)
		compareWithModel(t, w, mutations, m.do(mutations...))
	}
	// choices returns the mutations of the next grant and the next session. The first two hold and attach the key.
	choices := func() []protocol.Mutation {
		epoch := w.base + 1
		id := max(w.lastSession, lease.SessionID(w.base)) + 1
		return []protocol.Mutation{
			acquire("k", "x", "r1", time.Second),
			inSession(id, renew("k", "x", epoch, time.Second)),
			renewSession(id, "x", 1),
			{Op: protocol.OpDetach, Key: "k", Owner: "x", Session: id},
			renew("k", "x", epoch, 2*time.Second),
			release("k", "x", epoch),
			{Op: lease.OpRelease, Key: "k", Owner: "x", Epoch: epoch, Keep: lease.MaxTTL},
			forget("k", "x", epoch),
			evict("k", epoch, lease.EvictAtEnd, ""),
			evict("k", epoch, lease.EvictNow, ""),
			retire("k", lease.RetireFree, ""),
			acquire("k", "y", "r2", time.Second),
		}
	}
	n := len(choices())
	for prepared := range 3 {
		for i := range n * n * n {
			c := choices()
			apply(0, append([]protocol.Mutation{openSession("x", 5*time.Second)}, c[:prepared]...)...)
			apply(500*time.Millisecond, c[i/n/n], c[i/n%n], c[i%n])
			checkSessions(t, m, w)
			checkHistories(t, m, w)
			apply(time.Minute, retire("k", lease.RetireWithFloor, ""))
			w.sessions = nil // it has expired
		}
	}
}

// Each mutation of a random log gets its own entry, and a dry run just before that.
func TestDryRunPredictsOutcome(t *testing.T) {
	supported := []lease.Op{lease.OpRenew, lease.OpRelease, lease.OpEvict, lease.OpRetire}
	rapid.Check(t, func(rt *rapid.T) {
		logs, batches := drawLog(rt)
		m := openMachine(t, modelSettings)
		for _, log := range logs {
			for _, mutation := range batches[log.Index] {
				stamp, _, err := fsm.DecodeBatch(log.Data)
				require.NoError(rt, err)
				stamp.Term = m.stamp().Term
				m.log(batch(stamp)) // advances the clock

				predicted, err := m.DryRun(mutation)
				actual := m.log(batch(stamp, mutation)).([]protocol.Outcome)[0]
				if !slices.Contains(supported, mutation.Op) {
					require.ErrorIs(rt, err, errors.ErrUnsupported)
					continue
				}
				require.NoError(rt, err)
				require.Equal(rt, lease.CodeOf(actual.Err), lease.CodeOf(predicted.Err), "%+v", mutation)
				if mutation.Session == 0 { // joining a session is a change that a dry run omits
					require.Equal(rt, actual.Result.Changed, predicted.Result.Changed, "%+v", mutation)
				}
			}
		}
		require.NoError(rt, m.Close())
	})
}

func compareWithModel(t rapid.TB, w *model, mutations []protocol.Mutation, outcomes []protocol.Outcome) {
	for i, mutation := range mutations {
		if mutation.Op == protocol.OpOpenSession || mutation.Op == protocol.OpRenewSession {
			require.Equal(t, w.decideSession(mutation), outcomes[i].Session, "%+v", mutation)
			continue
		}
		want, wantRemaining := w.decide(mutation)
		got, remaining := verdictOf(outcomes[i])
		if got != want || remaining != wantRemaining {
			t.Fatalf("%+v: %s with %v left, want %s with %v", mutation, got, remaining, want, wantRemaining)
		}
		if outcomes[i].Err != nil {
			continue
		}
		if w.keys[mutation.Key] == nil { // retired, or never granted
			continue
		}
		record := w.keys[mutation.Key].Record
		if mutation.Op == lease.OpRenew {
			record.Attributes = nil // the result of a renewal omits them
		}
		if a := outcomes[i].Result; !reflect.DeepEqual(a.Record, record) || a.Now != w.now {
			t.Fatalf("%+v: got %+v, want %+v at %d", mutation, a, record, w.now)
		}
	}
}

// checkHistories checks the final record and the history of each key.
func checkHistories(t rapid.TB, m *machine, w *model) {
	for key, k := range w.keys {
		view, err := m.Get(key)
		if err != nil || !reflect.DeepEqual(view, query.View{Record: k.Record, Now: w.now, Index: view.Index}) {
			t.Fatalf("Get() = %v, %v; want %v", view, err, k.Record)
		}
		retainedGrants := min(k.Epoch-k.first, modelSettings.HistoryGrants)
		grants := uint64(0)
		renewals := uint64(0)
		for _, e := range m.history(key, 3) {
			switch e.Op {
			case lease.OpAcquire:
				grants++
			case lease.OpRenew:
				renewals++
			}
			// If a key at epoch 5 retains two grants, its entries have epoch 4 from the first grant on, and 5 from the
			// second.
			if want := k.Epoch - retainedGrants + grants; e.Epoch != want {
				t.Fatalf("history has epoch %d after %d grants of a key at epoch %d, want %d",
					e.Epoch, grants, k.Epoch, want)
			}
			if e.Op == lease.OpAcquire && e.Owner != k.attempts[e.Epoch-k.first-1].owner {
				t.Fatalf("history attributes epoch %d to the wrong owner %q", e.Epoch, e.Owner)
			}
		}
		if grants != retainedGrants || renewals > modelSettings.HistoryRenewals {
			t.Fatalf("history retains %d grants and %d renewals at epoch %d, want the configured limits",
				grants, renewals, k.Epoch)
		}
	}
}
