package spec_test

import (
	"cmp"
	"compress/gzip"
	"fmt"
	"io"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// The proofs are about a model, lease.pml. This file checks that the code behaves like it. testdata/behaviors.gz has
// random runs of the model, its "behaviors". Each is a list of steps, with the state after each step. The test takes
// the real code through the same steps, and expects the same states.

// The constants of lease.pml.
const (
	// tick is the model's unit of time. It must exceed the real minimums for the wait after a restore, and for the time
	// after which an idle key may be deleted (fsm.MinIdle).
	tick     = time.Hour
	ttl      = 3 * tick
	margin   = tick
	history  = 2   // the setting history-grants
	ours     = "1" // the owner name of both holders
	key      = "key"
	otherKey = "other"
)

// TestReplay runs behaviors of the model against the real state machine, restore and holders. After
// each step it compares the result, the record, and each holder's remaining time.
func TestReplay(t *testing.T) {
	for i, behavior := range readBehaviors(t) {
		t.Run(fmt.Sprintf("seed=%d", i+1), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { replay(t, behavior) })
		})
	}
}

// replay runs one behavior. Each line has a step, and what the model observed after it. For example:
//
//	Deliver 0 Acquire 1 0 3 => Written 3 record 1 1 3 0 0 holders 0 0 0
//
//	Deliver 0      the step, and the number of the client that it concerns
//	Acquire 1 0 3  an operation, owner, epoch and TTL, which only a Stray step uses
//	Written 3      the result of the mutation, and the ticks that remain of the lease
//	record ...     the state: see [world.state]
func replay(t *testing.T, behavior string) {
	w := world{t: t, cluster: newCluster(t), clients: [2]*client{newClient(t), newClient(t)}}
	lines := strings.Split(behavior, "\n")
	for n, line := range lines {
		step, want, _ := strings.Cut(line, " => ")
		result := w.perform(step)
		if got := result + " " + w.state(); got != want {
			recent := strings.Join(lines[max(0, n-20):n+1], "\n")
			t.Fatalf("step %d differs. Model:\n%s\nCode:\n%s => %s", n+1, recent, step, got)
		}
	}
}

func readBehaviors(t *testing.T) []string {
	file, err := os.Open("testdata/behaviors.gz")
	require.NoError(t, err)
	defer file.Close()
	reader, err := gzip.NewReader(file)
	require.NoError(t, err)
	text, err := io.ReadAll(reader)
	require.NoError(t, err)
	return strings.Split(strings.TrimSpace(string(text)), "\n\n")
}

// world is the real code that takes the place of the model: a cluster's state machine, and two holders.
type world struct {
	t       *testing.T
	cluster *cluster
	clients [2]*client
}

// noResult is the result of a step that applies no mutation.
const noResult = "None 0"

// perform executes a step, in the format that lease.pml prints, and returns its result.
func (w world) perform(line string) string {
	var step, op, owner string
	var slot, epoch uint64
	var ticks time.Duration
	_, err := fmt.Sscan(line, &step, &slot, &op, &owner, &epoch, &ticks)
	require.NoError(w.t, err)
	cluster := w.cluster
	client := w.clients[slot]
	result := noResult
	switch step {
	// Time passes, either on all clocks or, to simulate drift, on only one side.
	case "Tick":
		cluster.tick()
		w.tickHolders()
	case "LeaderTick":
		cluster.tick()
	case "HolderTick":
		w.tickHolders()

	// The leader changes, or an entry of the previous leader arrives late.
	case "Elect":
		cluster.elect()
	case "StaleEntry":
		result = cluster.staleEntry()

	// A holder's request is sent, applied (perhaps again) and answered, or the holder stops trying.
	case "Send":
		client.send()
	case "Deliver":
		client.response, result = cluster.commit(*client.request.Load())
	case "Duplicate":
		_, result = cluster.commit(*client.request.Load())
	case "Receive":
		client.receive()
	case "GiveUp":
		client.giveUp()

	// Requests whose responses no holder uses: those of a rival or an operator, and delayed duplicates.
	case "Stray":
		result = cluster.stray(op, owner, epoch, ticks*tick)
	case "RetireOther":
		_, result = cluster.commit(protocol.Mutation{Op: lease.OpRetire, Mode: lease.RetireFree, Key: otherKey})

	// An operator saves a backup, and restores it step by step.
	case "Backup":
		cluster.backup()
	case "BeginRestore":
		cluster.beginRestore()
	case "LoadRecord", "FinishRestore":
		cluster.runRestore(2) // a resumed restore repeats its first step, so this is one new step
	default:
		w.t.Fatalf("unknown step %q", step)
	}
	return result
}

func (w world) tickHolders() {
	for _, c := range w.clients {
		c.elapsed.Add(int64(tick))
	}
}

// state returns the observable state, in the format that lease.pml prints:
//
//	record OWNER EPOCH TICKS_LEFT EVICTED FORGOTTEN_AT holders TICKS_LEFT_A TICKS_LEFT_B RELEASED
//
// RELEASED is 1 if a holder has sent a release for the highest epoch.
func (w world) state() string {
	view, err := w.cluster.fsm.Get(key)
	require.NoError(w.t, err)
	r := view.Record
	a := w.clients[0]
	b := w.clients[1]
	released := w.cluster.highest > 0 && (a.released[w.cluster.highest] || b.released[w.cluster.highest])
	return fmt.Sprintf("record %s %d %v %d %d holders %v %v %d",
		cmp.Or(r.Owner, "0"), r.Epoch, inTicks(r.RemainingAt(view.Now)), bit(r.Evicted), r.ForgottenAtEpoch,
		inTicks(a.remaining()), inTicks(b.remaining()), bit(released))
}

func inTicks(d time.Duration) float64 { return float64(d) / float64(tick) }

func bit(b bool) int {
	if b {
		return 1
	}
	return 0
}
