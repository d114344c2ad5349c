package ondemand

import (
	"context"
	"sync"
	"time"

	"github.com/leasenode/leasenode/holder/internal/group"
)

// A probe checks that this replica can reach a peer; see [Replica.SetProbe]. A peer can be connected to the cluster
// and still be unreachable for other replicas, and a key that moved there would be unavailable.
//
// The peer cannot notice that itself. So after several failed probes, this replica sends it a "complaint" through
// the cluster. A replica that has complaints from all its peers gives its keys away.

const (
	// probeInterval is the time from the end of a probe to the next.
	probeInterval = time.Second
	// probeTimeout allows for a slow connection and TLS handshake. Even if every probe times out, a complaint is
	// repeated every 8 s, before the peer forgets it after badNewsLifetime (10 s).
	probeTimeout = 7 * time.Second
	// complaintProbes is the number of consecutive failures from which this replica complains to the peer.
	complaintProbes = 3
)

// startProbesLocked starts a goroutine for each probe that is due, and adds it to the wait group.
func (p *placer[T]) startProbesLocked(ctx context.Context, probes *sync.WaitGroup) {
	probe := p.probe
	if probe == nil {
		return
	}
	for _, to := range p.peers {
		if !to.needsProbe(p.now()) {
			continue
		}
		to.probing = true
		address := to.Address // read while the mutex is held

		probes.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, probeTimeout)
			defer cancel()
			err := probe(ctx, address)
			failures := p.recordProbe(to, err)
			if failures == complaintProbes {
				p.replica.log.Warn("replica is unreachable, and gets no keys from this one",
					"address", address, "error", err)
			}
		})
	}
}

// recordProbe records the result of a probe, and returns the number of consecutive failures.
func (p *placer[T]) recordProbe(to *peer, err error) int {
	p.replica.mu.Lock()
	defer p.replica.mu.Unlock()

	to.probing = false
	to.reachable = err == nil
	to.probeAt = p.now() + probeInterval
	if err == nil || to.Draining {
		to.failedProbes = 0
	} else {
		to.failedProbes++
	}

	if to.failedProbes >= complaintProbes {
		p.group.Send(group.Message{Peer: to.Name, Kind: kindUnreachable})
	}
	p.expireOffersLocked() // keys that were offered to an unreachable peer must not wait for it
	return to.failedProbes
}
