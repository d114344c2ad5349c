package fsm_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/state/eventlog"
	"github.com/leasenode/leasenode/internal/state/query"
	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/lease"
)

// A renewal that names a session attaches its lease to that session. Any other change, such as an eviction, detaches
// the lease again, and the holder must learn of that "detachment". So the responses to the session's renewals list the
// detached keys, a page at a time, until the holder acknowledges how many it has seen.
//
// The tests feed log entries to a machine m, which wraps an FSM. They use these helpers from other files:
//
//	m.do(mutations...)             applies one log entry at the time m.since, even without mutations
//	m.restored()                   a copy of m, made through a snapshot
//	acquire(key, owner, id, ttl)   a mutation; id is the request ID
//	renew(key, owner, epoch, ttl)  a mutation
//	mutationsFor(n, f)             the mutations f(0) to f(n-1)
//	benchKey(i)                    the i-th key in sort order

func openSession(owner string, ttl time.Duration) protocol.Mutation {
	return protocol.MutationOf(lease.OpenSessionRequest{Owner: owner, TTL: ttl})
}

func renewSession(id lease.SessionID, owner string, acknowledged uint64) protocol.Mutation {
	return protocol.MutationOf(lease.RenewSessionRequest{Session: id, Owner: owner, Acknowledged: acknowledged})
}

func inSession(id lease.SessionID, m protocol.Mutation) protocol.Mutation {
	m.Session = id
	return m
}

func (m *machine) mustApplySession(mutation protocol.Mutation) *lease.SessionResult {
	m.t.Helper()
	outcome := m.do(mutation)[0]
	require.NoError(m.t, outcome.Err)
	return outcome.Session
}

// fillSession opens a session of owner x with a TTL of a minute, and attaches n new leases with a TTL of a
// second.
func (m *machine) fillSession(n int, key func(int) string) lease.SessionID {
	const perEntry = 500
	id := m.mustApplySession(openSession("x", time.Minute)).Session.ID
	for first := 0; first < n; first += perEntry {
		size := min(perEntry, n-first)
		m.do(mutationsFor(size, func(i int) protocol.Mutation { return acquire(key(first+i), "x", "", time.Second) })...)
		m.do(mutationsFor(size, func(i int) protocol.Mutation {
			return inSession(id, renew(key(first+i), "x", 1, time.Second))
		})...)
		await(m.t, m, m.index)
	}
	return id
}

// withSessions returns a machine at 100 s, with two sessions:
//
//   - Session 1 has expired at 90 s. The record of the key "expired" still names it, so the session is not deleted, but
//     kept as a "tombstone".
//   - Session 2 lasts until 140 s. The lease k0 is attached to it, and k1 was detached by its release.
func withSessions(t testing.TB) *machine {
	m := openMachine(t, fsm.Settings{})
	m.fillSession(1, func(int) string { return "expired" })
	m.since = 30 * time.Second
	m.fillSession(2, func(i int) string { return fmt.Sprint("k", i) })
	m.do(renewSession(1, "x", 0), release("k1", "x", 1))
	m.since = 80 * time.Second
	m.do(renewSession(2, "x", 0))
	m.since = 100 * time.Second
	m.do()
	return m
}

func TestSessionEncodingIsStable(t *testing.T) {
	golden(t, "snapshot-sessions", withSessions(t).snapshot())
}

// page returns the detached keys that the response to a renewal would report.
func (m *machine) page(renewal *lease.SessionResult) []string {
	keys, err := m.Detached(*renewal)
	require.NoError(m.t, err)
	return keys
}

// fillBacklog opens a session of owner x with n unacknowledged detachments. It attaches n leases, and evicts them.
func (m *machine) fillBacklog(n int, key func(int) string) lease.SessionID {
	id := m.fillSession(n, key)
	evictions := mutationsFor(n, func(i int) protocol.Mutation { return evict(key(i), 1, lease.EvictNow, "") })
	for chunk := range slices.Chunk(evictions, 500) {
		m.do(chunk...)
	}
	return id
}

// A session has two more detachments than fit on a page. Short keys reach the limit on their number, and long
// keys the limit on bytes.
func TestSessionPagesDetachedKeys(t *testing.T) {
	for keyBytes, pageSize := range map[int]int{8: protocol.MaxDetachedKeys, 512: protocol.MaxDetachedBytes / 512} {
		m := openMachine(t, fsm.Settings{})
		key := func(i int) string { return fmt.Sprintf("%0*d", keyBytes, i) }
		id := m.fillBacklog(pageSize+2, key)
		m = m.restored()
		first := m.mustApplySession(renewSession(id, "x", 0))
		require.EqualValues(t, pageSize+2, first.Detachments)
		require.Len(t, m.page(first), pageSize)
		// Acknowledge the first page. The next entry deletes its detachments, so a late lookup for it finds nothing.
		second := m.mustApplySession(renewSession(id, "x", uint64(pageSize)))
		m.do()
		require.Equal(t, []string{key(pageSize), key(pageSize + 1)}, m.page(second))
		require.Empty(t, m.page(first), "an overtaken renewal must not get later keys under its own numbers")
	}
}

// The holder acknowledges detachments by their number. If a page skipped a long key that does not fit, and took a later
// short one, the holder would never learn of the long one.
func TestSessionPagesKeysOfMixedLengths(t *testing.T) {
	const n = 5000
	key := func(i int) string { return fmt.Sprintf("%0*d", []int{512, 5, 512, 300, 9, 512, 40}[i%7], i) }
	m := openMachine(t, fsm.Settings{})
	id := m.fillBacklog(n, key)
	pages := 0
	for acknowledged := 0; acknowledged < n; pages++ {
		page := m.page(m.mustApplySession(renewSession(id, "x", uint64(acknowledged))))
		require.NotEmpty(t, page)
		require.LessOrEqual(t, len(strings.Join(page, "")), protocol.MaxDetachedBytes)
		for _, got := range page {
			require.Equal(t, key(acknowledged), got)
			acknowledged++
		}
	}
	require.Equal(t, 3, pages)
}

// 2,500 detachments become obsolete at once, because they are acknowledged or their session expires. Each following
// log entry must delete 1,024 of them, and a machine that is restored from a snapshot in between must do the same.
func TestSessionDeletesDetachmentsOverSeveralEntries(t *testing.T) {
	const n = 2500
	for name, since := range map[string]time.Duration{"acknowledged": 0, "expired": time.Hour} {
		t.Run(name, func(t *testing.T) {
			m := openMachine(t, fsm.Settings{})
			id := m.fillBacklog(n, benchKey)
			m.since = since
			m.do(renewSession(id, "x", n))
			for _, deleted := range []int{1024, 2048, n} {
				restored := m.restored()
				m.do()
				restored.do()
				require.Equal(t, m.lastDigest(), restored.lastDigest())
				// A page is empty if its first detachment is deleted. So the deletion has come exactly this far if the
				// page that begins here is complete, and the page that begins one detachment earlier is empty.
				rest := &lease.SessionResult{Session: lease.Session{ID: id}, Acknowledged: uint64(deleted), Detachments: n}
				require.Len(t, m.page(rest), n-deleted)
				rest.Acknowledged--
				require.Empty(t, m.page(rest))
				require.NoError(t, m.CheckIntegrity(t.Context()))
				readBackup(t, m.backup())
			}
		})
	}
}

// The lease is detached at 1 s, and keeps the expiry of 60 s, while its session is renewed until 61 s.
func TestSessionDetachHasOnlyAnExpiryEvent(t *testing.T) {
	m := openMachine(t, fsm.Settings{})
	id := m.fillSession(1, benchKey)
	w := watchEvents(t, m, query.KeyFilter{}, m.index)
	m.since = time.Second
	m.do(protocol.Mutation{Op: protocol.OpDetach, Key: benchKey(0), Owner: "x", Session: id}, renewSession(id, "x", 0))
	m.since = time.Minute
	m.do()
	require.NoError(t, w.readTo(m.index))
	require.Len(t, w.events, 1)
	require.Equal(t, lease.Expired, w.events[0].Kind)
}

// Changed records are buffered, and then flushed to the state file. m.Uncommitted counts the buffered records, and
// m.Commits the flushes. Renewing a session must extend its leases without adding to either count.
func TestSessionRenewalsAndLookupsWriteNothing(t *testing.T) {
	m := openMachine(t, fsm.Settings{})
	id := m.fillSession(10, benchKey)
	m.snapshot() // flushes the buffered records
	commits := m.Commits()
	for range 2 * fsm.DefaultLimits().BufferRecords {
		m.since += time.Second
		m.mustApplySession(renewSession(id, "x", 0))
	}
	require.Len(t, m.attachedKeys(id), 10)
	require.Equal(t, instant(m.since+time.Minute), m.get(benchKey(0)).Record.LeaseUntil)
	require.Zero(t, m.Uncommitted())
	require.Equal(t, commits, m.Commits())
	_, latestEnd := m.Clock()
	require.Equal(t, instant(m.since+time.Minute), latestEnd)
}

func (m *machine) attachedKeys(id lease.SessionID) (keys []string) {
	for from := ""; ; {
		key, ok, err := m.NextAttached(id, from)
		require.NoError(m.t, err)
		if !ok {
			return keys
		}
		keys = append(keys, key)
		from = key + "\x00"
	}
}

// A session with n leases is renewed until 61 s, and then expires. The expiry events are built in the background. By
// that time, one key has a new owner, and another is retired, which deletes its record. Watchers must still get all n
// expiries, followed by the acquire and the retirement.
func TestSessionExpiryReportsEveryKey(t *testing.T) {
	m := openMachine(t, fsm.Settings{})
	n := testsize.Pick(100_000, 3000)
	id := m.fillSession(n, benchKey)
	m.since = time.Second
	m.mustApplySession(renewSession(id, "x", 0))
	m.snapshot() // flushes the buffered records
	w := watchEvents(t, m, query.KeyFilter{}, m.index)
	commits, delayed := m.Commits(), m.Uncommitted()
	m.since = time.Hour
	m.ApplyBatch([]*raft.Log{
		m.entry(batch(m.stamp(), acquire(benchKey(n-1), "y", "", time.Minute))),
		m.entry(batch(m.stamp(), retire(benchKey(n/2), lease.RetireFree, ""))),
	})
	require.Equal(t, commits, m.Commits(), "the expiry must write no record")
	require.LessOrEqual(t, m.Uncommitted(), delayed+2, "the expiry must write no record")
	require.NoError(t, w.readTo(m.index))
	require.Len(t, w.events, n+2)
	for i, e := range w.events[:n] {
		endsWithSession := e.Record.Session == id && e.Record.LeaseUntil == instant(61*time.Second)
		if e.Kind != lease.Expired || e.Record.Key != benchKey(i) || !endsWithSession {
			t.Fatalf("event %d = %+v, want an expiry with the session, in key order", i, e)
		}
	}
	require.Equal(t, 1, m.EventLog().Held())
}

// The heap must grow by fewer bytes per lease than a key has. In "tombstones", each lease has a session of its own,
// which expires with the next entry but is kept because the lease's record names it.
func TestAttachedLeasesAndTombstonesStayOnDisk(t *testing.T) {
	testsize.Full(t, "fills a large state file")
	const n = 10_000
	key := func(i int) string { return benchKey(i) + strings.Repeat("k", 20) }
	for name, fill := range map[string]func(*machine){
		"attached": func(m *machine) { m.fillSession(n, key) },
		"tombstones": func(m *machine) {
			for i := range n {
				m.since += time.Second
				m.do(
					openSession("x", time.Second),
					acquire(key(i), "x", "", time.Second),
					inSession(lease.SessionID(i+1), renew(key(i), "x", 1, time.Second)),
				)
				await(m.t, m, m.index)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			limits := fsm.DefaultLimits()
			limits.DelayedBytes = 1 // they have a limit and a test of their own
			m := newMachineWith(t, fsm.Config{Limits: limits, EventLog: eventlog.Limits{Events: 1, GroupEvents: 10}})
			m.log(fsm.EncodeOpening(fsm.Opening{Wall: startTime}))
			before := liveHeap()
			fill(m)
			require.NoError(t, m.CheckIntegrity(t.Context()))
			require.Less(t, (int(liveHeap())-int(before))/n, len(key(0)), "bytes of heap per lease")
		})
	}
}

func TestBackupIncludesSessions(t *testing.T) {
	m := withSessions(t)
	m.mustApplySession(openSession("y", time.Hour))
	m.log(fsm.EncodeChanges(map[string]uint64{"max-ttl-ms": 1000}))
	b, records := readBackup(t, m.backup())
	view, err := m.List(listAll)
	require.NoError(t, err)
	require.Equal(t, view.Records, records)
	// Only k0 is held. Two sessions are live: number 2, and the new number 3.
	require.Equal(t, []uint64{1, 2, 3}, []uint64{b.Held, b.Sessions, uint64(b.LastSession)})
	require.Equal(t, time.Hour, b.LongestTTL)
}

// k0 was last renewed at 30 s, and its session has extended it until 140 s. A forget detaches k0, which writes that
// expiry into its record. The longest TTL in a backup must still be the session's minute, not those 110 s.
func TestSessionTimeDoesNotCountAsTTL(t *testing.T) {
	m := withSessions(t)
	m.mustApply(forget("k0", "x", 1))
	b, _ := readBackup(t, m.backup())
	require.Equal(t, time.Minute, b.LongestTTL)
}

// After the restore of a backup, session IDs must start above the restore's base epoch, as epochs do. A restore takes
// several log entries, its steps.
func TestRestoreNeverReusesSessionIDs(t *testing.T) {
	apply := func(m *machine, s fsm.RestoreStep) any {
		return m.log(fsm.EncodeRestore(m.stamp(), fsm.EncodeRestoreStep(s)))
	}

	// A new cluster that awaits a restore opens no session until the last step.
	m := newMachine(t)
	steps := restoreSteps()
	m.log(fsm.EncodeOpening(fsm.Opening{Wall: startTime, AwaitRestore: true}))
	for _, step := range steps {
		require.IsType(t, &lease.RestoringError{}, m.do(openSession("x", time.Second))[0].Err)
		require.IsType(t, lease.RestoreProgress{}, apply(m, step))
	}
	require.EqualValues(t, steps[0].Begin.BaseEpoch+1, m.mustApplySession(openSession("x", time.Second)).Session.ID)

	// A cluster that already has a session accepts the restore only once that session has expired.
	used := openMachine(t, fsm.Settings{})
	used.mustApplySession(openSession("x", time.Second))
	require.IsType(t, &lease.RestoreError{}, apply(used, steps[0]))
	used.since = time.Second
	for _, step := range steps {
		require.IsType(t, lease.RestoreProgress{}, apply(used, step), "an expired session must not block a restore")
	}
	require.IsType(t, &lease.SessionLostError{}, used.do(renewSession(1, "x", 0))[0].Err)
	require.EqualValues(t, steps[0].Begin.BaseEpoch+1, used.mustApplySession(openSession("x", time.Second)).Session.ID)
}

// The TTL limit drops to 1 s while a session of an hour is open. A new lease must not get around the limit by joining
// that session. A lease that already had a TTL of an hour may join.
func TestAttachingObeysLoweredMaxTTL(t *testing.T) {
	m := openMachine(t, fsm.Settings{})
	id := m.mustApplySession(openSession("x", time.Hour)).Session.ID
	m.mustApply(acquire("old", "x", "", time.Hour))
	m.log(fsm.EncodeChanges(map[string]uint64{"max-ttl-ms": 1000}))
	m.mustApply(acquire("new", "x", "", time.Second))
	r := m.mustApply(inSession(id, renew("new", "x", 1, time.Second))).Record
	require.Zero(t, r.Session)
	require.Equal(t, instant(time.Second), r.LeaseUntil)

	m.since = time.Minute
	require.Equal(t, id, m.mustApply(inSession(id, renew("old", "x", 1, time.Hour))).Record.Session, "a lease keeps its TTL")
}

// Each case deletes or adds one row of the sessions in the state file. The integrity checks must notice.
func TestSessionCorruptionIsDetected(t *testing.T) {
	// The key of a row is its kind, a session's ID, and for some kinds a lease's key or a number.
	const (
		live, tombstone, attachment, detachment, unknownKind = "\x01", "\x02", "\x03", "\x04", "\x09"

		// The numbers 1 and 2, in big-endian order.
		one = "\x00\x00\x00\x00\x00\x00\x00\x01"
		two = "\x00\x00\x00\x00\x00\x00\x00\x02"
	)
	// nil deletes a row that must exist. Any other value adds a row that must not.
	for key, value := range map[string][]byte{
		live + two:              nil,
		tombstone + one:         nil,
		attachment + two + "k0": nil,
		attachment + two + "k1": {},
		live + one:              {1},
		unknownKind:             {},
		detachment + two + one:  nil,
		detachment + two + two:  []byte("k0"),
	} {
		m := withSessions(t)
		require.NoError(t, m.Overwrite(fsm.Sessions, key, value))
		require.IsType(t, &fsm.CorruptStateError{}, m.CheckIntegrity(t.Context()), "%q", key)
		checkVerifyFails(t, withSessions(t), fsm.Sessions, key, value, "session")
	}
}
