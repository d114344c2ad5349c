package ondemand

import (
	"context"
	"sync"
	"time"

	"github.com/leasenode/leasenode/holder/internal/group"
)

// A probe checks that this replica can reach a peer; see [Replica.SetProbe]. A peer can hold its membership
// lease and still be unreachable, and a key that moved there would be unavailable.

const (
	// probeInterval is the time from the end of a probe to the next.
	probeInterval = time.Second
	// probeTimeout allows for a slow connection and TLS handshake. Its sum with probeInterval is below
	// verdictAge, so that a complaint is repeated before the peer forgets it.
	probeTimeout = 7 * time.Second
	// complaintProbes is the number of consecutive failures from which this replica complains to the peer.
	complaintProbes = 3
)

// startProbesLocked starts the probes that are due, as goroutines of probes.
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
	if err == nil {
		to.failedProbes = 0
	} else {
		to.failedProbes++
	}

	if to.failedProbes >= complaintProbes {
		p.group.Send(group.Message{Peer: to.Name, Kind: kindUnreachable})
	}
	p.expireOffersLocked()
	return to.failedProbes
}
