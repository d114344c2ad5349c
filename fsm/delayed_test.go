package fsm_test

import (
	"crypto/sha256"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/state/query"
	"github.com/leasenode/leasenode/lease"
)

func hashedKey(i int) string { return fmt.Sprintf("t%d/%.16x", i%3, sha256.Sum256(fmt.Append(nil, i))) }

// delayingMachine flushes after that many records, and delays up to delayedBytes.
func delayingMachine(t *testing.T, records, delayedBytes int) *machine {
	limits := fsm.DefaultLimits()
	limits.BufferRecords, limits.DelayedBytes = records, delayedBytes
	m := newMachineWith(t, fsm.Config{Limits: limits})
	m.log(fsm.EncodeOpening(fsm.Opening{Wall: startTime, Settings: fsm.Settings{HistoryOperations: 100}}))
	return m
}

// drawChange returns a mutation of one of 300 keys, which differ in length. Half are for four hot keys, which change
// several times between two flushes. current is the state before it.
func drawChange(r *rand.Rand, current *machine, session lease.SessionID) protocol.Mutation {
	i := r.IntN([]int{4, 300}[r.IntN(2)])
	key := hashedKey(i) + strings.Repeat("k", i%7*i%200)
	epoch := current.get(key).Record.Epoch
	switch r.IntN(12) {
	case 0, 1, 2:
		return release(key, "x", epoch)
	case 3:
		return retire(key, []lease.Mode{lease.RetireFree, lease.RetireWithFloor}[r.IntN(2)], "")
	case 4:
		return inSession(session, renew(key, "x", epoch, time.Hour))
	case 5:
		return renew(key, "x", epoch, time.Hour)
	case 6:
		return []protocol.Mutation{forget(key, "x", epoch), evict(key, epoch, lease.EvictAtEnd, ""), evict(key, epoch, lease.EvictNow, "")}[r.IntN(3)]
	}
	m := acquire(key, "x", "", []time.Duration{time.Second, time.Hour}[r.IntN(2)])
	// A third of the records are too large to be delayed, and a third are near that size.
	m.Attributes = map[string]string{"a": strings.Repeat("v", []int{1 << r.IntN(10), 1700 + r.IntN(400), 2100 + r.IntN(1000)}[r.IntN(3)])}
	m.Quota = &protocol.PrefixQuota{Prefix: key[:3+r.IntN(2)], Keys: uint64(3 + r.IntN(100))}
	return m
}

// One machine writes every row with its flush, and the other delays many. Nothing may tell them apart, also after both
// have restored a snapshot over rows that were delayed.
func TestDelayedRowsChangeNoResult(t *testing.T) {
	seed := rand.Uint64()
	t.Log("seed", seed)
	r := rand.New(rand.NewPCG(seed, 2))
	prompt, delaying := delayingMachine(t, 1, 1), delayingMachine(t, 16, 20<<10)
	both := func(name string, call func(*machine) (any, error)) {
		want, err := call(prompt)
		require.NoError(t, err, name)
		got, err := call(delaying)
		require.NoError(t, err, name)
		require.Equal(t, want, got, name)
	}
	apply := func(mutations ...protocol.Mutation) {
		both("apply", func(m *machine) (any, error) { return m.do(mutations...), nil })
	}
	const session = 1
	apply(openSession("x", time.Hour))

	earlier := prompt.snapshot()
	var key string
	// These may flush. So only one follows a round of changes, and each takes its turn at finding them in the buffer.
	flushing := []struct {
		name string
		call func(*machine) (any, error)
	}{
		{"list", func(m *machine) (any, error) { return m.List(query.List{Prefix: key[:2], After: key, Limit: 30}) }},
		{"idle", func(m *machine) (any, error) { return m.Idle(query.Idle{Now: instant(0), MaxExamined: 200}) }},
		{"history", func(m *machine) (any, error) { return m.history("", 40), nil }},
		{"history of a key", func(m *machine) (any, error) { return m.history(key, 40), nil }},
		{"sessions", func(m *machine) (any, error) { return m.Sessions(lease.SessionsRequest{}) }},
		{"verify", func(m *machine) (any, error) { return m.Verify() }},
		{"integrity", func(m *machine) (any, error) { return nil, m.CheckIntegrity(t.Context()) }},
		{"backup", func(m *machine) (any, error) { return m.backup(), nil }},
		{"snapshot", func(m *machine) (any, error) { return m.snapshot(), nil }},
	}
	mostDelayed := 0
	for round := range 600 {
		changes := mutationsFor(1<<r.IntN(4), func(int) protocol.Mutation { return drawChange(r, prompt, session) })
		apply(changes...)
		both("wait", func(m *machine) (any, error) { m.since += 100 * time.Millisecond; return nil, nil })
		mostDelayed = max(mostDelayed, delaying.Uncommitted())
		key = drawChange(r, prompt, session).Key
		for _, c := range append(changes, protocol.Mutation{Key: key}) {
			both("get", func(m *machine) (any, error) { return m.Get(c.Key) })
			both("dry run", func(m *machine) (any, error) { return m.DryRun(release(c.Key, "x", c.Epoch)) })
		}
		both("attached", func(m *machine) (any, error) { return m.attachedKeys(session), nil })
		both("quotas", func(m *machine) (any, error) { return m.QuotaKeys(), nil })
		switch {
		case round == 50:
			earlier = prompt.snapshot()
		case round >= 100 && earlier != nil && delaying.Uncommitted() > 0:
			both("restore", func(m *machine) (any, error) { return nil, m.restore(earlier) })
			earlier = nil
		case round%7 == 0:
			next := flushing[round/7%len(flushing)]
			both(next.name, next.call)
		}
	}
	both("final snapshot", func(m *machine) (any, error) { return m.snapshot(), nil })
	require.Nil(t, earlier, "no restore has met a delayed row")
	require.Greater(t, mostDelayed, 20)
}

// Without the delay, nearly each of these acquires would rewrite a page.
func TestHashedKeysSharePagesWithinTheLimit(t *testing.T) {
	const keys, perEntry, limit = 20_000, 50, 512 << 10
	m := delayingMachine(t, 100, limit)
	pages := 0
	for first := 0; first < keys; first += perEntry {
		before := m.WrittenPages()
		m.do(mutationsFor(perEntry, func(i int) protocol.Mutation { return acquire(hashedKey(first+i), "x", "", time.Hour) })...)
		written := m.WrittenPages().Without(before)
		require.Less(t, written, 100+perEntry, "pages of one flush")
		require.LessOrEqual(t, m.DelayedBytes(), limit+100*256)
		if first >= keys/2 {
			pages += written
		}
	}
	require.Less(t, pages, keys/2/3)
	require.Greater(t, m.DelayedBytes(), limit/2)
}

// A large row would push out many small ones, each on another page. A deletion would slow down every scan over it.
func TestLargeRowsAndDeletionsAreNotDelayed(t *testing.T) {
	const keys, perEntry = 5000, 50
	m := delayingMachine(t, perEntry, 128<<10)
	for first := 0; first < keys; first += perEntry {
		m.do(mutationsFor(perEntry, func(i int) protocol.Mutation { return acquire(hashedKey(first+i), "x", "", time.Second) })...)
	}
	delayed := m.Uncommitted()
	require.Greater(t, delayed, 4*perEntry)

	m.do(mutationsFor(perEntry, func(i int) protocol.Mutation {
		large := acquire(hashedKey(keys+i), "x", "", time.Second)
		large.Attributes = map[string]string{"a": strings.Repeat("v", 2100+30*i)}
		return large
	})...)
	require.Equal(t, delayed, m.Uncommitted(), "after large records")

	m.since += time.Minute
	m.do(mutationsFor(perEntry, func(i int) protocol.Mutation { return retire(hashedKey(i), lease.RetireFree, "") })...)
	require.EqualValues(t, keys, m.Keys())
	require.Zero(t, m.DelayedDeletions())
}
