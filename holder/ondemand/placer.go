package ondemand

import (
	"context"
	"sync"
	"time"

	"github.com/leasenode/leasenode/holder/internal/group"
)

// A key moves in three steps. Its owner "offers" it to another replica, that replica "claims" it by agreeing, and then
// "adopts" it by acquiring its lease. A replica that is "draining" gives away all its keys, as before a shutdown.

// placeInterval is the time between two ticks of the placer.
const placeInterval = 200 * time.Millisecond

// placer is a replica's part in spreading keys over its service. There is no coordinator: each replica
// publishes a report with its key count, reads those of the other replicas, its peers, and decides
// which of its own keys to give away.
//
// The replica's mutex guards the placer.
type placer[T any] struct {
	replica *Replica[T]
	group   *group.Group  // carries the reports and messages
	wake    chan struct{} // signaled when there may be work before the next tick
	// probe is the function of [Replica.SetProbe], or nil.
	probe func(ctx context.Context, address string) error

	peers        peers
	hookFailures failureRecord // says whether keys keep failing on this replica
	offers       offerBook[T]  // those that this replica has made
	adopter      adopter[T]    // takes keys from peers
	balancer     balancer[T]   // decides when to give keys away
}

func newPlacer[T any](r *Replica[T]) *placer[T] {
	p := &placer[T]{replica: r, wake: make(chan struct{}, 1)}
	p.offers = offerBook[T]{byKey: map[string]*offer[T]{}}
	p.adopter = adopter[T]{replica: r, placer: p, adoptions: map[string]adoption{}}
	p.balancer = balancer[T]{replica: r, placer: p}
	p.group = group.New(group.Config{
		Store:      r.store,
		Prefix:     MemberPrefix + r.config.Service + "/",
		Owner:      r.holder.Owner(),
		TTL:        r.config.Holder.TTL,
		Attributes: r.token.mark(nil), // lets a supervisor end the membership after a crash
		Report:     p.report,
		Receive:    p.receive,
		Log:        r.log,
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
	if p.replica.draining() {
		p.drainLocked() // offers the next keys to peers
	} else {
		p.replica.listed.takeLocked() // acquires its share of the free Config.Keys
	}
}

// tickLocked does the periodic work. It then publishes a new report if the last one is out of date: this replica has
// begun or ceased to accept keys or to be "suspect" (keys keep failing on it), or its key count has changed by more
// than 2%.
func (p *placer[T]) tickLocked(ctx context.Context, probes *sync.WaitGroup) {
	p.updatePeersLocked()
	p.startProbesLocked(ctx, probes)
	p.expireOffersLocked()
	if p.replica.draining() {
		p.drainBusyKeysLocked()
	} else {
		p.balancer.tickLocked()
	}

	published := p.group.Published()
	current := p.reportLocked()
	statusChanged := published.Accepting != current.Accepting || published.Suspect != current.Suspect
	if statusChanged || isStale(published.Keys, current.Keys) {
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
		Suspect:   p.hookFailures.suspect(),
	}
}

// keyCountLocked returns the key count for this replica's report. It leaves out the keys that a peer has agreed to
// take, because that peer already counts them.
func (p *placer[T]) keyCountLocked() int { return p.replica.keys.staying() - p.offers.claimed }
