package ondemand

import (
	"context"
	"sync"
	"time"

	"github.com/leasenode/leasenode/holder/internal/group"
	"github.com/leasenode/leasenode/internal/base/failback"
)

// This file has the loop that spreads a service's keys evenly over its replicas. There is no coordinator. Each replica
// publishes a report with its key count, reads the reports of its peers, and decides which of its
// own keys to give away. For example, replica A has 10 keys, and B has 2:
//
//  1. A offers a key to B.
//  2. B claims the key. From now on, the key counts in B's report instead of A's.
//  3. A stops the key and releases its lease. B "adopts" the key by acquiring the lease.

// placeInterval is the time between two ticks of the placer.
const placeInterval = 200 * time.Millisecond

// placer is the state of that loop on one replica. The replica's mutex guards it.
type placer[T any] struct {
	replica *Replica[T]
	group   *group.Group  // lists the peers, and carries the reports and the offers
	wake    chan struct{} // signaled when there may be work before the next tick
	// probe tests whether a peer is reachable at its address. It is nil unless [Replica.SetProbe] was called.
	probe func(ctx context.Context, to Peer) error

	peers        peers
	hookFailures failureRecord // says whether keys keep failing on this replica
	offers       offerBook[T]  // the offers that this replica has made
	adopter      adopter[T]    // takes keys from peers
	balancer     balancer[T]   // decides when to give keys away
	preference   preference[T] // gives listed keys to peers with a higher priority
}

func newPlacer[T any](r *Replica[T]) *placer[T] {
	p := &placer[T]{replica: r, wake: make(chan struct{}, 1)}
	p.offers = offerBook[T]{byKey: map[string]*offer[T]{}}
	p.adopter = adopter[T]{replica: r, placer: p, adoptions: map[string]adoption{}}
	p.adopter.preparing = map[string]time.Duration{}
	p.balancer = balancer[T]{replica: r, placer: p}
	p.preference = preference[T]{replica: r, placer: p, given: map[string]givenKey{}}
	p.preference.announced = map[failback.Candidate]bool{}
	p.group = group.New(group.Config{
		Store:   r.store,
		Prefix:  memberPrefixOf(r.config.Service),
		Owner:   r.holder.Owner(),
		TTL:     r.config.Holder.TTL,
		Report:  p.report,
		Receive: p.receive,
		Log:     r.log,
	})
	return p
}

func (p *placer[T]) now() time.Duration { return p.replica.clock.Monotonic() }

// run places keys until ctx ends.
func (p *placer[T]) run(ctx context.Context) {
	var probes sync.WaitGroup
	defer probes.Wait()
	ticker := time.NewTicker(placeInterval)
	defer ticker.Stop()

	for {
		select {
		case <-ctx.Done():
			return
		case <-p.wake:
			p.replica.mu.Lock()
			p.urgentWorkLocked()
			p.replica.mu.Unlock()
		case <-ticker.C:
			p.replica.mu.Lock()
			p.tickLocked(ctx, &probes)
			p.urgentWorkLocked()
			p.replica.mu.Unlock()
		}
	}
}

// urgentWorkLocked does the work that should not wait for a tick.
func (p *placer[T]) urgentWorkLocked() {
	if p.replica.draining() || p.replica.mode == ModeEvacuating {
		p.drainNextKeysLocked()
	} else {
		p.replica.listed.takeLocked() // acquires this replica's share of the keys in Config.Keys that have no owner
	}
}

// tickLocked does the periodic work.
func (p *placer[T]) tickLocked(ctx context.Context, probes *sync.WaitGroup) {
	p.updatePeersLocked()
	p.startProbesLocked(ctx, probes)
	p.expireOffersLocked()
	p.adopter.tickLocked()
	if p.replica.draining() {
		p.drainBusyKeysLocked() // begins to move the keys that have long requests
	} else {
		p.replica.listed.unserved.tickLocked()
		p.preference.tickLocked()
		p.balancer.tickLocked() // offers keys to peers that have fewer
	}
	p.publishIfChangedLocked()
}

// publishIfChangedLocked publishes a new report if the last report is out of date.
func (p *placer[T]) publishIfChangedLocked() {
	published := p.group.Published()
	current := p.reportLocked()
	statusChanged := published.Accepting != current.Accepting || published.Suspect != current.Suspect ||
		published.Failing != current.Failing
	if statusChanged || isKeyCountStale(published.Keys, current.Keys) {
		p.group.Publish()
	}
}

// updatePeersLocked reads the member list. Without a probe function or an address, a peer cannot be tested, and is
// assumed to be reachable.
func (p *placer[T]) updatePeersLocked() {
	p.peers = p.peers.updated(p.group.Members(), p.replica.config.Address)
	for _, to := range p.peers {
		if p.probe == nil || to.Address == "" {
			to.reachable = true
		}
	}
}

func (p *placer[T]) report() group.Report {
	p.replica.mu.Lock()
	defer p.replica.mu.Unlock()
	return p.reportLocked()
}

func (p *placer[T]) reportLocked() group.Report {
	return group.Report{
		Address:   p.replica.config.Address,
		Keys:      p.keyCountLocked(),
		Accepting: p.acceptingLocked(),
		Draining:  p.replica.draining(),
		Priority:  p.replica.config.Priority,
		Failing:   p.preference.isFailingLocked(),
		Failback:  p.preference.reportLocked(),
		OnlyKey:   p.replica.listed.only(),
		Status:    p.replica.status,
		Suspect:   p.hookFailures.suspect(), // keys keep failing on this replica
	}
}

// keyCountLocked returns the key count for this replica's report: the keys that are starting or running here, less
// those that a peer is preparing or has claimed, and therefore already counts.
func (p *placer[T]) keyCountLocked() int {
	return p.replica.keys.staying() - p.offers.preparing - p.offers.claimed
}
