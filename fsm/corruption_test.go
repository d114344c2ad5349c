package fsm_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"reflect"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/state/query"
	"github.com/leasenode/leasenode/lease"
)

// A disk or memory error can change the state file, a bbolt database, while a node runs. The state machine must then
// stop rather than give a wrong response. TestBitFlipsNeverAffectResponses checks that in three steps:
//
//  1. flipCalls draws a series of calls, and an intact machine provides the right responses.
//  2. runWithFlip makes the same calls on an identical machine, and flips one bit of its file early in the series.
//  3. Each call must return the right response, or a CorruptStateError.
//
// A machine is a state machine from harness_test.go. m.log applies a log entry, and m.do one that has mutations.

const flipKeys = 120

// flipKey is long, so that few keys make a tree of three levels.
func flipKey(i int) string { return fmt.Sprintf("t%d/%0300d", i%3, i) }

// flipMachine returns a machine with flipKeys keys, of which half are held, and a history of acquires, renewals and
// releases. Its write buffer is small, so most of that is in the state file.
func flipMachine(t *testing.T) *machine {
	limits := fsm.DefaultLimits()
	limits.BufferRecords = 32
	limits.MmapBytes = 16 << 20
	m := newMachineWith(t, fsm.Config{Limits: limits})
	m.log(fsm.EncodeOpening(fsm.Opening{Wall: startTime, Settings: fsm.Settings{HistoryOperations: 60}}))
	for i := 0; i < flipKeys; i += 4 {
		m.do(mutationsFor(4, func(j int) protocol.Mutation { return acquire(flipKey(i+j), "x", "", time.Hour) })...)
		m.do(renew(flipKey(i), "x", 1, time.Hour), release(flipKey(i+1), "x", 1), release(flipKey(i+2), "x", 1))
	}
	return m
}

// flipCall is a named call to a machine.
type flipCall struct {
	name string
	do   func(*machine) (any, error)
}

// flipCalls returns calls of every kind that reads the state file, in random order. The last is a snapshot, which reads
// all leaf pages, and so finds a flip that the others have missed.
func flipCalls(r *rand.Rand) (calls []flipCall) {
	key := func() string { return flipKey(r.IntN(flipKeys + 20)) } // some of these keys do not exist
	// apply returns a call that applies a log entry with six mutations.
	apply := func(mutationAt func(int) protocol.Mutation) flipCall {
		mutations := mutationsFor(6, mutationAt)
		return flipCall{"apply", func(m *machine) (any, error) {
			response := m.log(batch(m.stamp(), mutations...))
			err, _ := response.(error)
			return response, err
		}}
	}
	for range 4 {
		for range 10 {
			key := key()
			calls = append(calls, flipCall{"get", func(m *machine) (any, error) { return m.Get(key) }})
		}
		stem := key() // of new keys
		listAfter := key()
		queried := key()
		calls = append(calls,
			apply(func(int) protocol.Mutation { return acquire(key(), "y", "", time.Hour) }),
			apply(func(int) protocol.Mutation { return renew(key(), "x", 1, time.Hour) }),
			apply(func(int) protocol.Mutation { return retire(key(), lease.RetireFree, "admin") }),
			apply(func(i int) protocol.Mutation { // a quota makes the machine count the keys of a prefix, such as "t1/"
				m := acquire(fmt.Sprint(stem, i), "y", "", time.Hour)
				m.Quota = &protocol.PrefixQuota{Prefix: stem[:3], Keys: flipKeys/3 + 2}
				return m
			}),
			flipCall{"list", func(m *machine) (any, error) { return m.List(query.List{After: listAfter, Limit: 40}) }},
			flipCall{"idle", func(m *machine) (any, error) {
				return m.Idle(query.Idle{After: queried, Now: instant(time.Minute), MaxExamined: 40})
			}},
			flipCall{"history", func(m *machine) (any, error) { return m.History(query.History{Key: queried}) }},
			flipCall{"history", func(m *machine) (any, error) { return m.History(query.History{Limit: 50}) }},
		)
	}
	r.Shuffle(len(calls), func(i, j int) { calls[i], calls[j] = calls[j], calls[i] })
	return append(calls, flipCall{"snapshot", func(m *machine) (any, error) {
		var to sink
		err := m.persist(&to)
		return to.Bytes(), err
	}})
}

// flipBit flips a bit in a page that is in use. Half of the flips hit the first 64 bytes of the page, which tell bbolt
// where to find the rest.
func flipBit(t *testing.T, m *machine, r *rand.Rand) {
	path, pages, err := m.UsedPages()
	require.NoError(t, err)
	page := pages[r.IntN(len(pages))]
	span := page.Size
	if r.IntN(2) == 0 {
		span = 64
	}
	at := int64(page.Offset + r.IntN(span))
	file, err := os.OpenFile(path, os.O_RDWR, 0)
	require.NoError(t, err)
	var b [1]byte
	_, readErr := file.ReadAt(b[:], at)
	_, err = file.WriteAt([]byte{b[0] ^ 1<<r.IntN(8)}, at)
	require.NoError(t, errors.Join(readErr, err, file.Close()))
}

// After a flip, each call responds as an intact machine does, or stops the machine. The calls continue
// after that, and so does Close: a lock that was left held would block them.
func TestBitFlipsNeverAffectResponses(t *testing.T) {
	const flipsPerSeed = 20
	seeds := 27
	if testing.Short() {
		seeds = 5
	}
	detected, detectedByCall := 0, map[string]int{}
	for seed := range seeds {
		r := rand.New(rand.NewPCG(uint64(seed), 0))
		calls := flipCalls(r)
		intact := flipMachine(t)
		want := make([]any, len(calls))
		for i, call := range calls {
			var err error
			want[i], err = call.do(intact)
			if err != nil {
				t.Fatalf("%s on an intact machine: %v", call.name, err)
			}
		}
		for flip := range flipsPerSeed {
			t.Run(fmt.Sprintf("%d.%d", seed, flip), func(t *testing.T) {
				if name := runWithFlip(t, r, calls, want); name != "" {
					detected++
					detectedByCall[name]++
				}
			})
		}
	}
	flips := seeds * flipsPerSeed
	t.Logf("%d of %d flips were detected, by %v", detected, flips, detectedByCall)
	// About 5% of the flips go unnoticed, because they hit a part of a meta or branch page that bbolt never uses. The
	// number varies between runs, because bbolt allocates pages in map order.
	if detected < flips*3/4 {
		t.Errorf("%d of %d flips were detected, want at least 75%%", detected, flips)
	}
}

// runWithFlip makes the calls on a new machine, and returns the name of the one that detected the flip.
func runWithFlip(t *testing.T, r *rand.Rand, calls []flipCall, want []any) (detectedBy string) {
	m := flipMachine(t)
	flipAt := r.IntN(len(calls) / 3)
	missedEntry := false // an apply has failed, so the responses of the intact machine no longer hold
	for i, call := range calls {
		if i == flipAt {
			flipBit(t, m, r)
		}
		got, err := call.do(m)
		if _, corrupt := errors.AsType[*fsm.CorruptStateError](err); corrupt && i >= flipAt {
			if detectedBy == "" {
				detectedBy = call.name
				checkStopped(t, m, nil)
			}
			missedEntry = missedEntry || call.name == "apply"
			continue
		}
		wrongResponse := !missedEntry && !reflect.DeepEqual(got, want[i])
		if err != nil || wrongResponse {
			t.Fatalf("call %d (%s) = %.20v, %v; want %.20v", i, call.name, got, err, want[i])
		}
	}
	return detectedBy
}

// After 200 operations, the limit of the history drops to 1. The resulting deletions must be flushed as they
// accumulate, and not in one large transaction.
func TestHistoryTrimmingIsBoundedPerFlush(t *testing.T) {
	limits := fsm.DefaultLimits()
	limits.BufferRecords = 32
	limits.TrimEntries = 10
	m := newMachineWith(t, fsm.Config{Limits: limits})
	m.log(fsm.EncodeOpening(fsm.Opening{Wall: startTime}))
	for i := range 240 {
		if i == 200 {
			m.log(fsm.EncodeChanges(map[string]uint64{"history-operations": 1}))
		}
		m.mustApply(acquire(fmt.Sprint(i), "x", "", time.Hour))
		if got := m.Trimmed(); got >= limits.BufferRecords {
			t.Fatalf("%d deletions wait for a flush, want fewer than %d", got, limits.BufferRecords)
		}
	}
	if got := m.history("", 100); len(got) != 1 {
		t.Errorf("the history has %d operations, want 1", len(got))
	}
}
