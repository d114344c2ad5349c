package peer

import (
	"context"
	"errors"
	"fmt"
	"io"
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
//  1. The port knocks: it sends one byte on a new connection, which the peer echoes.
//  2. Without an echo, the peer is paused or partitioned, and new connections would not help.
//  3. The port probes the peer, by exchanging handshakes on a new connection.
//  4. If the probe succeeds and the silence lasts, the port aborts all connections and dials to the peer,
//     except those that have received something since the probe began. Their users dial again.
//
// Nodes that are short of CPU time are silent too, and a probe costs both a TLS handshake. Frequent probes would make
// the other dials time out, and so keep the silence going. Only knocks are frequent, because they cost almost nothing.

const (
	silenceTimeout = 4 * ackDelay
	// probeInterval is the time between the starts of two knocks. They overlap, so that one that is
	// lost in a partition does not delay the next.
	probeInterval = 500 * time.Millisecond
	// After a probe, a silent connection still has probeGrace, plus twice the probe's duration, to respond. The next
	// probe waits as long, so a slow peer is probed for at most a third of the time.
	probeGrace = 3 * ackDelay
	// transferPause is how long probes are suspended after a long request, such as a snapshot, has made progress. If
	// the request saturates the link, silence is normal, and TLS handshakes would take most of the bandwidth.
	transferPause = 1500 * time.Millisecond
)

// knockByte is all that either side sends in a knock. No other connection begins with it.
const knockByte = '?'

// errKnock ends an incoming connection that was only a knock.
var errKnock = errors.New("the caller has only knocked")

// errReplaced takes the place of the reset that the network did not send.
var errReplaced = fmt.Errorf("peer responds only on new connections: %w", syscall.ECONNRESET)

// watch tracks a connection or a dial to node id until unwatch is called. The caller records in the returned activity
// when it expects and receives data. The port calls abort to end the connection or the dial.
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

// silenceLoop probes the peers that have a silent connection.
//
// It checks twice per probeInterval. A peer that was probed in one check is skipped in the next, so that each peer gets
// at most one probe per interval.
func (p *Port) silenceLoop() {
	var justProbed map[string]bool
	for {
		select {
		case <-p.ctx.Done():
			return
		case <-wakeup.Next(probeInterval / 2):
		}
		justProbed = p.startProbes(justProbed)
	}
}

// startProbes probes each peer with a silent connection once, unless it is in skip. It returns the probed peers.
func (p *Port) startProbes(skip map[string]bool) map[string]bool {
	probed := map[string]bool{}
	silent := p.outgoingWhere(func(a *activity) bool { return a.silentSince(time.Now()) })
	for _, a := range silent {
		if skip[a.peer] || probed[a.peer] || p.transferring(a.peer) {
			continue
		}
		probed[a.peer] = true
		p.wg.Go(func() { p.probeSilent(a.peer) })
	}
	return probed
}

// transferring reports whether a long request to node id, or from any node, is making progress.
func (p *Port) transferring(id string) bool {
	if p.Pings().Receiving(transferPause) {
		return true
	}
	sending := p.outgoingWhere(func(a *activity) bool { return a.peer == id && a.isTransferring() })
	return len(sending) > 0
}

// knock returns nil if something at the address of node id responds on a new connection. It authenticates nobody.
func (p *Port) knock(id string) error {
	addr, ok := p.addrOf(id)
	if !ok {
		return fmt.Errorf("node %q has no known address", id)
	}
	ctx, cancel := context.WithTimeout(p.ctx, p.handshakeTimeout())
	defer cancel()
	conn, err := p.cfg.Dial(ctx, addr)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close() }()
	stop := context.AfterFunc(ctx, func() { _ = conn.Close() })
	defer stop()

	message := []byte{knockByte}
	if _, err := conn.Write(message); err != nil {
		return err
	}
	_, err = io.ReadFull(conn, message)
	return err
}

// probeSilent aborts the connections to node id if only a new one responds.
func (p *Port) probeSilent(id string) {
	if _, busy := p.probing.Load(id); busy {
		return
	}
	if err := p.knock(id); err != nil {
		return
	}
	if _, busy := p.probing.LoadOrStore(id, nil); busy {
		return
	}
	defer p.probing.Delete(id)

	began := time.Now()
	ctx, cancel := context.WithTimeout(p.ctx, p.handshakeTimeout())
	defer cancel()
	conn, _, err := p.dial(ctx, id, PurposeProbe)
	if err == nil {
		_ = conn.Close()
	}
	select {
	case <-p.ctx.Done():
		return
	case <-time.After(probeGrace + 2*time.Since(began)):
	}
	if err == nil {
		p.replaceSilent(id, began)
	}
}

// replaceSilent aborts the connections to node id if one has been silent since a successful probe began.
func (p *Port) replaceSilent(id string, began time.Time) {
	stillSilent := p.outgoingWhere(func(a *activity) bool { return a.peer == id && a.silentSince(began) })
	if len(stillSilent) == 0 {
		return
	}

	p.cfg.Logger.Warn("replacing silent connections: the peer responds on a new one", "node", NodeName(id))
	// Whatever has dropped the silent connections has probably dropped the unused ones too.
	idle := p.outgoingWhere(func(a *activity) bool { return a.peer == id && !a.receivedSince(began) })
	for _, a := range idle {
		p.unwatch(a)
		a.abort()
	}
}
