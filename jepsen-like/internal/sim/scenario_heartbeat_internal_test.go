package sim

import (
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasenode/leasenode/internal/chaos/faults"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/node"
)

// In these scenarios, the other nodes replace the leader n1, which has not noticed yet. A heartbeat, or a
// response to one, then reaches n1 at the worst moment.

// neverStepDown keeps the first node from noticing that it lost its quorum, as if it were paused.
func neverStepDown(c *Cluster) { c.machines[n1].tuning.ElectionTimeout = time.Hour }

// electFirstNode makes n1 the leader. After neverStepDown, n1 does not time out and campaign, so this
// restarts each other leader until one hands over to n1.
func (s *scenario) electFirstNode() {
	s.t.Helper()
	for before := s.awaitLeader(); before != n1; before = s.awaitLeader() {
		time.Sleep(time.Second)
		_ = s.Terminate(before) // transfers leadership, usually to the first node
		s.waitUntil("the old leader exits", func() bool { return s.machines[before].running() == nil })
		_ = s.Start(before)
	}
}

// The messages allowed between the first node and the others.
const (
	allowAll int32 = iota
	allowNone
	allowHeartbeatsToFirst
)

// A leader submits an entry just as its successor's first heartbeat arrives. The entry must not be appended
// with the successor's term.
func TestHeartbeatDuringAppendKeepsEntryTerm(t *testing.T) {
	var allowed, heartbeats atomic.Int32
	recorder := history.NewRecorder(nil)
	arrange := func(c *Cluster) {
		c.options.Recorder = recorder
		neverStepDown(c)
		for i, m := range c.machines {
			m.filter = func(sent message) bool {
				// Node i is sending a message, which is delivered if this returns true.
				switch allowed.Load() {
				case allowNone:
					return i != n1 && sent.to != "n1"
				case allowHeartbeatsToFirst:
					if sent.to == "n1" && sent.heartbeat {
						heartbeats.Add(1)
					}
					return i != n1 && (sent.to != "n1" || sent.heartbeat)
				default:
					return true
				}
			}
		}
	}
	runScenario(t, threeNodes, arrange, func(s *scenario) {
		pauses, release := s.installPauses()
		defer release()
		s.electFirstNode()
		time.Sleep(5 * time.Second)
		if s.awaitLeader() != n1 {
			s.t.Fatal("the first node has lost its leadership already")
		}

		// Cut n1 off, so that the others elect a successor.
		allowed.Store(allowNone)
		s.awaitLeaderOtherThan(n1)

		// Give n1 a request, and suspend it between timestamping the entry and submitting it to raft.
		pauses[n1].armed.Store(true)
		s.acquireInBackground(n1, "k")
		s.waitUntil("a timestamped entry", func() bool { return len(pauses[n1].reached) > 0 })

		// Let a heartbeat tell n1 the new term, and then let it submit the entry.
		allowed.Store(allowHeartbeatsToFirst)
		s.waitUntil("a heartbeat of the successor", func() bool { return heartbeats.Load() > 0 })
		time.Sleep(20 * time.Millisecond) // any longer, and raft might notice the term and stop leading first
		pauses[n1].resume <- struct{}{}
		time.Sleep(time.Second)

		// With the wrong term, n1's entry would now pass for the successor's entry at the same index.
		allowed.Store(allowAll)
		time.Sleep(5 * time.Second)
		for _, e := range recorder.Run().Events {
			if e.What == eventDiverged || strings.Contains(e.Detail, exitText(node.ExitDiverged)) {
				s.reportViolation("logs", "%s: %s", e.Node, e.Detail)
			}
		}
	})
}

// A deposed leader receives a read, followed by delayed heartbeat responses. Heartbeats sent before the read
// must not confirm its leadership.
func TestReadIgnoresEarlierHeartbeatResponses(t *testing.T) {
	runScenario(t, threeNodes, neverStepDown, func(s *scenario) {
		for round := 0; round < scaledRounds(rounds) && !s.t.Failed(); round++ {
			s.electFirstNode()
			s.acquireUntilGranted(n1, "k", "before", lease.MinTTL)
			time.Sleep(3 * time.Second) // the cluster clock passes its expiry

			// A cut link holds data until it heals. So n1's requests arrive, but their responses are held back. An
			// idle leader seldom sends any, so it gets an entry to replicate.
			s.setPeerLinksOneWay(n1, inbound, faults.LinkState{Cut: true})
			ctx, cancel := withTimeout(150 * time.Millisecond)
			_, _ = s.direct[n1].Acquire(ctx, lease.AcquireRequest{Key: "other", Owner: "before", TTL: lease.MinTTL})
			cancel()
			s.isolate(n1)
			latest := s.acquireUntilGranted(s.awaitLeaderOtherThan(n1), "k", "after", lease.MinTTL).Record.Epoch

			// A successor has granted the key again. Start a read on n1, and then deliver the old responses.
			read := make(chan uint64, 1)
			s.wg.Go(func() {
				ctx, cancel := withTimeout(500 * time.Millisecond)
				defer cancel()
				result, err := s.direct[n1].Get(ctx, lease.GetRequest{Key: "k"})
				if err != nil {
					result.Record.Epoch = latest // a failed read is acceptable
				}
				read <- result.Record.Epoch
			})
			time.Sleep(20 * time.Millisecond)
			s.heal(n1)
			if epoch := <-read; epoch < latest {
				s.reportViolation("linearizable", "a deposed leader was read, and had epoch %d after %d", epoch, latest)
			}
			s.awaitEpoch(n1, "k", latest)
			time.Sleep(time.Second)
		}
	})
}
