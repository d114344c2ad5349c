package fsm_test

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// The random logs of model_test.go seldom come within a nanosecond, a byte or a term of a rule's limit. These tests do.

// Each case keeps the key "k" taken for d. Another owner must get it exactly then, also on a node that has restarted.
func TestKeyIsTakenUntilItsLastNanosecond(t *testing.T) {
	const granted = 50 * time.Millisecond // before the operation that counts
	inNewSession := func(m *machine, d time.Duration) lease.SessionID {
		m.mustApply(acquire("k", "x", "", lease.MinTTL))
		id := m.do(openSession("x", d))[0].Session.Session.ID
		m.mustApply(inSession(id, renew("k", "x", 1, lease.MinTTL)))
		return id
	}
	for name, take := range map[string]func(m *machine, d time.Duration){
		"acquire": func(m *machine, d time.Duration) { m.mustApply(acquire("k", "x", "", d)) },
		"renewal": func(m *machine, d time.Duration) {
			m.mustApply(acquire("k", "x", "", lease.MinTTL))
			m.since += granted
			m.mustApply(renew("k", "x", 1, d))
		},
		"delayed release": func(m *machine, d time.Duration) {
			m.mustApply(acquire("k", "x", "", lease.MaxTTL))
			m.mustApply(protocol.Mutation{Op: lease.OpRelease, Key: "k", Owner: "x", Epoch: 1, Keep: d})
		},
		"new session": func(m *machine, d time.Duration) { inNewSession(m, d) },
		"renewed session": func(m *machine, d time.Duration) {
			id := inNewSession(m, d)
			m.since += granted
			m.mustApply(renewSession(id, "x", 0))
		},
		"evicted from a session": func(m *machine, d time.Duration) {
			inNewSession(m, d)
			m.mustApply(evict("k", 1, lease.EvictAtEnd, ""))
		},
		"hold-off": func(m *machine, d time.Duration) {
			steps := restoreSteps()
			steps[beginStep].Begin.HoldOff, steps[beginStep].Begin.Settings.MaxKeys = d, 9
			for _, s := range steps {
				m.mustStep(s)
			}
		},
	} {
		for _, d := range []time.Duration{lease.MinTTL, 101 * time.Millisecond, 1999 * time.Millisecond, lease.MaxTTL - time.Millisecond} {
			m := openMachine(t, modelSettings)
			m.since = 123456789 // not a whole unit of anything
			take(m, d)
			for _, m := range []*machine{m.restored(), m} {
				m.since += d - 1
				require.Error(t, m.do(acquire("k", "y", "", time.Second))[0].Err, "%s of %v", name, d)
				m.since++
				require.NoError(t, m.do(acquire("k", "y", "", time.Second))[0].Err, "%s of %v", name, d)
			}
		}
	}
}

// nearMisses returns names that a sloppy comparison would take for name.
func nearMisses(name string) []string {
	last := len(name) - 1
	return []string{name[:last], name[1:], name + "x", "x" + name, name[:last] + "x", "x" + name[1:], strings.ToUpper(name), name + " "}
}

func TestOnlyTheExactCallerHoldsALease(t *testing.T) {
	for _, length := range []int{2, 9, 33, min(lease.MaxOwnerBytes, lease.MaxRequestIDBytes) - 1} {
		name := strings.Repeat("a", length)
		m := openMachine(t, modelSettings)
		as := func(identity string, mutation protocol.Mutation) protocol.Mutation {
			mutation.Identity = identity
			return mutation
		}
		reject := func(code lease.Code, mutations ...protocol.Mutation) {
			t.Helper()
			for i, outcome := range m.do(mutations...) {
				require.Equal(t, code, lease.CodeOf(outcome.Err), "%+v", mutations[i])
			}
		}
		m.do(acquire("k", name, "", time.Second), release("k", name, 1), acquire("k", name, name, time.Second))
		id := m.do(as(name, openSession(name, time.Second)))[0].Session.Session.ID

		for _, other := range nearMisses(name) {
			reject(lease.CodeHeld, acquire("k", other, name, time.Second), acquire("k", name, other, time.Second))
			reject(lease.CodeLost, renew("k", other, 2, time.Second), release("k", other, 2), forget("k", other, 2))
			reject(lease.CodeSessionLost, as(other, renewSession(id, name, 0)), as(name, renewSession(id, other, 0)))
		}
		for _, epoch := range []uint64{1, 3, 2 + 1<<32} {
			reject(lease.CodeLost, renew("k", name, epoch, time.Second), release("k", name, epoch), forget("k", name, epoch),
				evict("k", epoch, lease.EvictNow, ""))
		}
		m.mustApply(renew("k", name, 2, time.Second))
		m.mustApply(as(name, renewSession(id, name, 0)))
	}
}

func TestStampOfAnyOtherTermIsRejected(t *testing.T) {
	m := openMachine(t, fsm.Settings{})
	m.term = 5
	for _, term := range []uint64{1, 3, 4, 6, 7, 5 + 1<<32} {
		stamp := fsm.Stamp{Reading: instant(time.Hour), Term: term, Wall: startTime}
		require.Equal(t, &fsm.TermError{Entry: term, Log: 5}, m.log(batch(stamp, acquire("k", "x", "", time.Second))))
	}
	require.Equal(t, instant(0), m.mustApply(acquire("k", "y", "", time.Second)).Now)
}

func TestEntryOfAnyEarlierTermStopsNode(t *testing.T) {
	for _, term := range []uint64{1, 3, 4} {
		m := openMachine(t, fsm.Settings{})
		m.term = 5
		m.do()
		m.term = term
		err, _ := m.log(batch(m.stamp())).(error)
		require.ErrorAs(t, err, new(*fsm.InvariantError), "term %d", term)
	}
}

// A restored cluster waits for this TTL. The old one may have granted it again since the backup.
func TestBackupHasTheExactLongestTTL(t *testing.T) {
	for _, ttl := range []time.Duration{lease.MinTTL, 1999 * time.Millisecond, lease.MaxTTL - time.Millisecond} {
		for _, mutation := range []protocol.Mutation{acquire("k", "x", "", ttl), openSession("x", ttl)} {
			m := openMachine(t, modelSettings)
			m.mustApply(mutation)
			m.since += ttl
			m.do()
			b, _ := readBackup(t, m.restored().backup())
			require.Equal(t, ttl, b.LongestTTL, "%v", mutation.Op)
		}
	}
}

func TestOnlyAnExactPredecessorCounts(t *testing.T) {
	m := openMachine(t, fsm.Settings{})
	steps := restoreSteps()
	steps[beginStep].Begin.Predecessors = "abc def"
	for _, s := range steps {
		m.mustStep(s)
	}
	for _, id := range []string{"abc", "def"} {
		require.True(t, m.RestoredFrom(id), id)
		for _, other := range nearMisses(id) {
			require.False(t, m.RestoredFrom(other), other)
		}
	}
}
