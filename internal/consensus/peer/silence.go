package peer

import (
	"context"
	"fmt"
	"sync"
	"syscall"
	"time"

	"github.com/leasenode/leasenode/internal/base/wakeup"
)

// This file replaces outgoing connections that the network has dropped without a reset, as a firewall can. It
// also helps after a partition, when TCP is slow to resume.
//
// A peer acknowledges whatever it reads within ackDelay, which is 100 ms (see conn.go), even if it is slow to
// respond. A connection or a dial is "silent" when nothing has come back for silenceTimeout. Then:
//
//  1. The port probes the peer, by exchanging handshakes on a new connection.
//  2. If the probe fails, the peer is paused or partitioned, and new connections would not help.
//  3. If the probe succeeds and the silence lasts, the port aborts all connections and dials to the peer,
//     except those that have received something since the probe began. Their users dial again.

const (
	silenceTimeout = 4 * ackDelay
	// probeInterval is the time between the starts of two probes. They overlap, so that one that is
	// lost in a partition does not delay the next.
	probeInterval = 500 * time.Millisecond
	// probeGrace, plus twice the duration of a probe, is the time that an older connection has to
	// respond after it.
	probeGrace = 3 * ackDelay
	// No probe starts within transferPause after a long request, such as a snapshot, has made progress. On a
	// link that the request saturates, silence is normal, and TLS handshakes would take most of the bandwidth.
	transferPause = 1500 * time.Millisecond
)

// errReplaced takes the place of the reset that the network did not send.
var errReplaced = fmt.Errorf("peer responds only on new connections: %w", syscall.ECONNRESET)

// activity tracks the silence of an outgoing connection or a dial. It is safe for concurrent use.
type activity struct {
	peer  string // the raft ID
	abort func() // must not block

	mu           sync.Mutex
	receivedAt   time.Time
	waitingSince time.Time     // zero if nothing is expected
	allowance    time.Duration // silence that does not count
}

// expect notes that the peer owes a response. Its silence counts from the first such call.
func (a *activity) expect() {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.waitingSince.IsZero() {
		a.waitingSince = time.Now()
	}
}

// received notes that the peer has sent something, which ends its silence.
func (a *activity) received() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.receivedAt = time.Now()
	a.waitingSince = time.Time{}
}

// allowSilence tolerates d of silence in addition to silenceTimeout. During a raft request, [senderConn] sets
// it to half of the request's age, because a long transfer is expensive to start over.
func (a *activity) allowSilence(d time.Duration) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.allowance = d
}

// silentSince reports whether a was silent at t, and has received nothing since.
func (a *activity) silentSince(t time.Time) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return !a.waitingSince.IsZero() && t.Sub(a.waitingSince) >= silenceTimeout+a.allowance
}

// idleSince reports whether a has received nothing since t, nor within its allowance before t. Unlike a silent
// connection, an idle one need not be expecting anything.
func (a *activity) idleSince(t time.Time) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return t.Sub(a.receivedAt) > a.allowance
}

// watch tracks a connection or a dial to node id until unwatch is called.
func (p *Port) watch(id string, abort func()) *activity {
	a := &activity{peer: id, abort: abort, receivedAt: time.Now()}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.outgoing[a] = struct{}{}
	return a
}

func (p *Port) unwatch(a *activity) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.outgoing, a)
}

func (p *Port) outgoingWhere(matches func(*activity) bool) (found []*activity) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for a := range p.outgoing {
		if matches(a) {
			found = append(found, a)
		}
	}
	return found
}

// silenceLoop probes the peers that have a silent connection. It checks twice per probeInterval, and skips
// the peers that it has probed in the previous round.
func (p *Port) silenceLoop() {
	var previous map[string]bool // the peers that the previous round has probed
	for {
		select {
		case <-p.ctx.Done():
			return
		case <-wakeup.Next(probeInterval / 2):
		}
		probed := map[string]bool{}
		silent := p.outgoingWhere(func(a *activity) bool { return a.silentSince(time.Now()) })
		for _, a := range silent {
			if !previous[a.peer] && !probed[a.peer] && !p.transferring(a.peer) {
				probed[a.peer] = true
				p.wg.Go(func() { p.probeSilent(a.peer) })
			}
		}
		previous = probed
	}
}

// transferring reports whether a long request to node id, or from any node, is making progress.
func (p *Port) transferring(id string) bool {
	if p.Pings().Receiving(transferPause) {
		return true
	}
	sending := p.outgoingWhere(func(a *activity) bool {
		a.mu.Lock()
		defer a.mu.Unlock()
		isLong := a.allowance > silenceTimeout // the allowance grows with the age of the request
		return a.peer == id && isLong && time.Since(a.receivedAt) < transferPause
	})
	return len(sending) > 0
}

// probeSilent aborts the connections to node id if only a new one responds.
func (p *Port) probeSilent(id string) {
	began := time.Now()
	ctx, cancel := context.WithTimeout(p.ctx, p.handshakeTimeout())
	defer cancel()
	conn, _, err := p.dial(ctx, id, PurposeProbe)
	if err != nil {
		return
	}

	_ = conn.Close()
	select {
	case <-p.ctx.Done():
		return
	case <-time.After(probeGrace + 2*time.Since(began)):
	}

	stillSilent := p.outgoingWhere(func(a *activity) bool { return a.peer == id && a.silentSince(began) })
	if len(stillSilent) == 0 {
		return
	}

	p.cfg.Logger.Warn("replacing silent connections: the peer responds on a new one", "node", NodeName(id))
	// Whatever has dropped the silent connections has probably dropped the unused ones too.
	idle := p.outgoingWhere(func(a *activity) bool { return a.peer == id && a.idleSince(began) })
	for _, a := range idle {
		p.unwatch(a)
		a.abort()
	}
}
