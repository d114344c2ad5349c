package sim

import (
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasenode/leasenode/internal/chaos/faults"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/lease"
)

// neverStepDown keeps the first node from noticing that it lost its quorum, as if it were paused.
func neverStepDown(c *Cluster) { c.machines[0].tuning.ElectionTimeout = time.Hour }

// electFirstNode transfers leadership to the first node, whose election timeout never fires.
func (s *scenario) electFirstNode() {
	s.t.Helper()
	for before := s.leader(); before != 0; before = s.leader() {
		time.Sleep(time.Second)
		_ = s.Terminate(before) // transfers leadership, usually to the first node
		s.until("the old leader exits", func() bool { return s.machines[before].running() == nil })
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
				switch allowed.Load() {
				case allowNone:
					return i != 0 && sent.to != "n1"
				case allowHeartbeatsToFirst:
					if sent.to == "n1" && sent.heartbeat {
						heartbeats.Add(1)
					}
					return i != 0 && (sent.to != "n1" || sent.heartbeat)
				default:
					return true
				}
			}
		}
	}
	runScenario(t, 3, arrange, func(s *scenario) {
		pauses, release := s.pauses()
		defer release()
		s.electFirstNode()
		time.Sleep(5 * time.Second)
		if s.leader() != 0 {
			s.t.Fatal("the first node has lost its leadership already")
		}
		allowed.Store(allowNone)
		s.leader(0)
		pauses[0].armed.Store(true)
		s.send(0, "k")
		s.until("a timestamped entry", func() bool { return len(pauses[0].reached) > 0 })
		allowed.Store(allowHeartbeatsToFirst)
		s.until("a heartbeat of the successor", func() bool { return heartbeats.Load() > 0 })
		time.Sleep(20 * time.Millisecond) // short: anything that wakes the leader loop ends it
		pauses[0].resume <- struct{}{}
		time.Sleep(time.Second)
		allowed.Store(allowAll)
		time.Sleep(5 * time.Second)
		for _, e := range recorder.Run().Events {
			if e.What == diverged || strings.Contains(e.Detail, exitText(12)) {
				s.caught("logs", "%s: %s", e.Node, e.Detail)
			}
		}
	})
}

// A deposed leader receives a read, followed by delayed heartbeat responses. Heartbeats sent before the read
// must not confirm its leadership.
func TestReadIgnoresEarlierHeartbeatResponses(t *testing.T) {
	runScenario(t, 3, neverStepDown, func(s *scenario) {
		for round := 0; round < scaledRounds(rounds) && !s.t.Failed(); round++ {
			s.electFirstNode()
			s.granted(0, "k", "before", lease.MinTTL)
			time.Sleep(3 * time.Second) // the cluster clock passes its expiry
			s.oneWay(0, inbound, faults.LinkState{Cut: true})
			time.Sleep(150 * time.Millisecond) // requests arrive, but responses are delayed
			s.isolate(0)
			latest := s.granted(s.leader(0), "k", "after", lease.MinTTL).Record.Epoch
			read := make(chan uint64, 1)
			s.wg.Go(func() {
				ctx, cancel := withTimeout(500 * time.Millisecond)
				defer cancel()
				result, err := s.direct[0].Get(ctx, lease.GetRequest{Key: "k"})
				if err != nil {
					result.Record.Epoch = latest
				}
				read <- result.Record.Epoch
			})
			time.Sleep(20 * time.Millisecond)
			s.heal(0)
			if epoch := <-read; epoch < latest {
				s.caught("linearizable", "a deposed leader was read, and had epoch %d after %d", epoch, latest)
			}
			s.awaitEpoch(0, "k", latest)
			time.Sleep(time.Second)
		}
	})
}
