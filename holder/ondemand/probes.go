package ondemand

import (
	"context"
	"sync"
	"time"
)

// A probe checks that this replica can reach a peer; see [Replica.SetProbe]. A peer can be connected to the cluster
// and still be unreachable for other replicas, and a key that moved there would be unavailable.

const (
	// probeInterval is the time from the end of a probe to the next.
	probeInterval = time.Second
	// probeTimeout allows for a slow connection and TLS handshake.
	probeTimeout = 7 * time.Second
	// failuresToWarn is the number of consecutive failures that is logged.
	failuresToWarn = 3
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
		target := peerOf(to.Member) // read while the mutex is held

		probes.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, probeTimeout)
			defer cancel()
			err := probe(ctx, target)
			failures := p.recordProbe(to, err)
			if failures == failuresToWarn && !to.sameAddress {
				p.replica.log.Warn("replica is unreachable, and gets no keys from this one",
					"address", target.Address, "error", err)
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

	p.expireOffersLocked() // keys that were offered to an unreachable peer must not wait for it
	return to.failedProbes
}
