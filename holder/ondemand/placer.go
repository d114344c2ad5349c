package ondemand

import (
	"context"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/internal/group"
	"github.com/leasenode/leasenode/lease"
)

// The kinds of messages. To move a key, its owner sends an offer. The peer joins the key's wait queue
// at the store, and sends a claim. Only then does the owner stop and release the key, which the store
// grants to the peer in the same step.
const (
	kindOffer       = "offer" // to be declined by a peer with Limit keys, unless that is 0
	kindClaim       = "claim"
	kindAssign      = "assign"      // asks the peer to start a free key
	kindEnd         = "end"         // ends an offer, claim or assignment, whatever the result
	kindUnlisted    = "unlisted"    // the sender takes only listed keys, and was offered another
	kindUnreachable = "unreachable" // the sender's probes of the peer fail
)

const (
	placeInterval = 200 * time.Millisecond
	// settleTime is how long an imbalance must last, so that replicas that start together cause one rebalance.
	settleTime = 3 * time.Second
	// Balancing moves up to minMoves plus 1 % of a replica's keys per placeInterval. Draining keeps up to
	// drainWindow keys in transit.
	minMoves, drainWindow = 10, 256
	offerTimeout          = 2 * time.Second
	// A claimed key admits no callers for up to minPause while its current ones finish. If they do not, the
	// move is abandoned. The next attempt pauses twice as long, after restFactor times that pause.
	minPause   = 500 * time.Millisecond
	restFactor = 10
)

// placer decides where keys belong, and moves them. The replica's mutex guards it.
type placer[T any] struct {
	replica *Replica[T]
	group   *group.Group
	wake    chan struct{}
	probe   func(ctx context.Context, address string) error

	peers     peers
	offers    map[string]*offer[T] // by key
	adoptions map[string]adoption  // by key
	starts    startRecord
	// unclaimed counts the offers of own keys that have no claim yet, and claimed the others.
	unclaimed, claimed int

	balanceAt time.Duration // when the present imbalance has lasted; 0 if there is none
	drainBy   time.Duration // when keys stop waiting for a successor
}

// offer is a key that this replica has offered or assigned to a peer.
type offer[T any] struct {
	key      string
	local    *activation[T] // nil for a free key
	to       *peer
	epoch    uint64 // of the peer's report at that time
	deadline time.Duration
	ended    chan struct{}
}

// adoption is a key that this replica is acquiring or starting for a peer.
type adoption struct {
	from   string
	cancel context.CancelFunc
}

func newPlacer[T any](r *Replica[T]) *placer[T] {
	p := &placer[T]{replica: r, wake: make(chan struct{}, 1), offers: map[string]*offer[T]{}, adoptions: map[string]adoption{}, drainBy: math.MaxInt64}
	p.group = group.New(group.Config{
		Store: r.store, Prefix: MemberPrefix + r.config.Service + "/", Owner: r.holder.Owner(), TTL: r.config.Holder.TTL,
		Attributes: withSupervisor(nil), Report: p.report, Receive: p.receive, Log: r.log,
	})
	return p
}

func (p *placer[T]) now() time.Duration { return p.replica.clock.Monotonic() }

func (p *placer[T]) run(ctx context.Context) {
	var probes sync.WaitGroup
	defer probes.Wait()
	ticker := time.NewTicker(placeInterval)
	defer ticker.Stop()
	for r := p.replica; ; {
		select {
		case <-ctx.Done():
			return
		case <-p.wake:
			r.mu.Lock()
		case <-ticker.C:
			r.mu.Lock()
			p.tickLocked(ctx, &probes)
		}
		if r.draining() {
			p.drainLocked()
		} else {
			r.listed.takeLocked()
		}
		r.mu.Unlock()
	}
}

func (p *placer[T]) tickLocked(ctx context.Context, probes *sync.WaitGroup) {
	p.updatePeersLocked()
	for _, to := range p.peers {
		if probe, address := p.probe, to.Address; probe != nil && to.needsProbe(p.now()) {
			to.probing = true
			probes.Go(func() {
				ctx, cancel := context.WithTimeout(ctx, probeTimeout)
				defer cancel()
				if err := probe(ctx, address); p.recordProbe(to, err) == complaintProbes {
					p.replica.log.Warn("replica is unreachable, and gets no keys from this one", "address", address, "error", err)
				}
			})
		}
	}
	p.expireOffersLocked()
	p.balanceLocked()
	if old, current := p.group.Published(), p.reportLocked(); old.Accepting != current.Accepting || old.Suspect != current.Suspect || isStale(old.Keys, current.Keys) {
		p.group.Publish()
	}
}

func (p *placer[T]) updatePeersLocked() {
	p.peers = p.peers.updated(p.group.Members(), p.replica.config.Address)
	for _, to := range p.peers {
		to.reachable = to.reachable || p.probe == nil || to.Address == ""
	}
}

// recordProbe records the result of a probe, and returns the number of consecutive failures.
func (p *placer[T]) recordProbe(to *peer, err error) int {
	p.replica.mu.Lock()
	defer p.replica.mu.Unlock()
	to.probing = false
	if to.reachable, to.probeAt = err == nil, p.now()+probeInterval; err == nil {
		to.failedProbes = 0
	} else if to.failedProbes++; to.failedProbes >= complaintProbes {
		p.group.Send(group.Message{Peer: to.Name, Kind: kindUnreachable})
	}
	p.expireOffersLocked()
	return to.failedProbes
}

func (p *placer[T]) report() group.Report {
	p.replica.mu.Lock()
	defer p.replica.mu.Unlock()
	return p.reportLocked()
}

func (p *placer[T]) reportLocked() group.Report {
	return group.Report{Address: p.replica.config.Address, Keys: p.keptLocked(), Accepting: p.acceptingLocked(), Suspect: p.starts.suspect()}
}

// keptLocked counts the keys that this replica has or is about to get, and that no peer counts.
func (p *placer[T]) keptLocked() int { return len(p.replica.reserved) - p.replica.stopping - p.claimed }

func (p *placer[T]) acceptingLocked() bool {
	r := p.replica
	onTrial := p.starts.suspect() && len(p.adoptions) > 0
	return !r.draining() && !onTrial && len(r.reserved) < r.config.MaxKeys && p.now() >= p.starts.retryAt && !p.peers.allComplain(p.now())
}

func (p *placer[T]) wantsFreeKeysLocked() bool { return p.acceptingLocked() && !p.starts.suspect() }

func (p *placer[T]) loadsLocked() loads {
	trusted, _ := p.peers.available(p.now())
	return loads{own: p.keptLocked() - p.unclaimed, peers: trusted}
}

// trialLoadsLocked includes the suspect peers. Only balancing gives them keys, so that they can recover.
func (p *placer[T]) trialLoadsLocked() loads {
	trusted, suspect := p.peers.available(p.now())
	return loads{own: p.keptLocked() - p.unclaimed, peers: append(trusted, suspect...)}
}

// reasonLocked returns why this replica would move a key now.
func (p *placer[T]) reasonLocked() Reason {
	switch {
	case p.replica.draining():
		return ReasonDrain
	case p.peers.allComplain(p.now()):
		return ReasonUnreachable
	default:
		return ReasonBalance
	}
}

// balanceLocked offers one interval's keys: all in turn if no peer can reach them, and otherwise the excess.
func (p *placer[T]) balanceLocked() {
	l, reason := p.trialLoadsLocked(), p.reasonLocked()
	if !l.continuesBalancing() || p.now() < p.balanceAt && !l.startsBalancing() {
		p.balanceAt = 0
	} else if p.balanceAt == 0 && l.startsBalancing() {
		p.balanceAt = p.now() + settleTime
	}
	if len(l.peers) == 0 || reason == ReasonDrain || reason == ReasonBalance && (p.balanceAt == 0 || p.now() < p.balanceAt) {
		return
	}
	for _, a := range p.movableLocked(minMoves + l.own/100 - p.unclaimed - p.claimed) {
		if l = p.trialLoadsLocked(); reason == ReasonUnreachable {
			p.offerLocked(a, l.least().name, 0)
		} else if l.continuesBalancing() {
			p.offerLocked(a, l.least().name, l.share())
		}
	}
}

// drainLocked offers the next keys, or stops all if there is no peer or no time.
func (p *placer[T]) drainLocked() {
	r := p.replica
	switch inTransit := p.unclaimed + r.stopping; {
	case r.stopping == len(r.active):
	case p.now() >= p.drainBy || len(p.loadsLocked().peers) == 0:
		for _, a := range r.active {
			a.stopLocked(ReasonDrain)
		}
	case inTransit <= drainWindow/2:
		for _, a := range p.movableLocked(drainWindow - inTransit) {
			p.offerLocked(a, p.loadsLocked().least().name, 0)
		}
	}
}

// movableLocked returns up to n keys: first those without callers, and last those with streams.
func (p *placer[T]) movableLocked(n int) []*activation[T] {
	var unused, used, streaming []*activation[T]
	now, resting := p.now(), 0
	for key, a := range p.replica.active {
		switch {
		case len(unused) >= n:
			return unused
		case !a.servingLocked() || p.offers[key] != nil:
		case a.pins > 0 && !p.replica.draining():
		case now < a.restUntil && !p.replica.draining():
			if a.streams == 0 && a.pause == minPause { // it was merely declined, and still precedes the streams
				resting++
			}
		case a.streams > 0:
			streaming = append(streaming, a)
		case a.callers > 0:
			used = append(used, a)
		default:
			unused = append(unused, a)
		}
	}
	if resting > 0 {
		streaming = nil
	}
	all := slices.Concat(unused, used, streaming)
	return all[:min(max(0, n), len(all))]
}

func (p *placer[T]) offerLocked(a *activation[T], to string, limit int) {
	p.openOfferLocked(a.lease.Key(), a, p.peers[to])
	p.group.Send(group.Message{Peer: to, Kind: kindOffer, Key: a.lease.Key(), Limit: limit})
}

// assignLocked asks a peer to start a free key, if that is better than starting it here. It returns a
// channel that is closed when the peer is done or overdue, or nil.
func (p *placer[T]) assignLocked(key string) <-chan struct{} {
	p.updatePeersLocked()
	l := p.loadsLocked()
	if len(l.peers) == 0 || p.offers[key] != nil || p.wantsFreeKeysLocked() && !l.assignsNewKeys() {
		return nil
	}
	to := l.least().name
	p.group.Send(group.Message{Peer: to, Kind: kindAssign, Key: key})
	return p.openOfferLocked(key, nil, p.peers[to]).ended
}

func (p *placer[T]) openOfferLocked(key string, local *activation[T], to *peer) *offer[T] {
	o := &offer[T]{key: key, local: local, to: to, epoch: to.Epoch, deadline: p.now() + offerTimeout, ended: make(chan struct{})}
	p.offers[key] = o
	p.countLocked(o, 1)
	return o
}

// countLocked adds n to the counters that include o in its present state.
func (p *placer[T]) countLocked(o *offer[T], n int) {
	switch {
	case o.local == nil:
		o.to.offered += n
	case o.local.paused:
		p.claimed += n
	default:
		o.to.offered += n
		p.unclaimed += n
	}
}

func (p *placer[T]) closeOfferLocked(o *offer[T]) {
	p.countLocked(o, -1)
	if o.local != nil {
		o.local.paused = false
	}
	delete(p.offers, o.key)
	close(o.ended)
}

// abandonLocked closes an offer that has moved no key of this replica. If the peer has stopped
// accepting keys, a drain tries another.
func (p *placer[T]) abandonLocked(o *offer[T]) {
	p.closeOfferLocked(o)
	if a := o.local; a != nil && p.replica.draining() && o.to.Accepting {
		a.stopLocked(ReasonDrain)
	} else if a != nil {
		a.restUntil = p.now() + restFactor*a.pause
	}
}

func (p *placer[T]) expireOffersLocked() {
	for _, o := range p.offers {
		switch a := o.local; {
		case (a == nil || !a.paused) && (!o.to.reachable || p.peers[o.to.Name] == nil): // no response is coming
		case p.now() < o.deadline:
			continue
		case a != nil && a.paused && !p.replica.draining():
			a.pause = 2 * min(a.pause, max(minPause, p.replica.config.DrainTimeout/2))
			p.group.Send(group.Message{Peer: o.to.Name, Kind: kindEnd, Key: o.key})
		case o.to.Epoch == o.epoch:
			o.to.ignoredUntil = p.now() + verdictAge
		}
		p.abandonLocked(o)
	}
}

func (p *placer[T]) receive(m group.Message) {
	p.replica.mu.Lock()
	defer p.replica.mu.Unlock()
	p.updatePeersLocked()
	from, accepted := p.peers[m.Peer], true
	if from == nil {
		return
	}
	switch m.Kind {
	case kindOffer, kindAssign:
		accepted = p.adoptLocked(m)
	case kindClaim:
		accepted = p.handOverLocked(m.Key, from)
	case kindEnd:
		if o := p.offers[m.Key]; o != nil && o.to.Name == m.Peer {
			p.abandonLocked(o)
		} else if a := p.adoptions[m.Key]; a.from == m.Peer {
			a.cancel()
		}
	case kindUnlisted:
		from.unlistedUntil = p.now() + verdictAge
	case kindUnreachable:
		from.complainsUntil = p.now() + verdictAge
	}
	if !accepted {
		p.group.Send(group.Message{Peer: m.Peer, Kind: kindEnd, Key: m.Key})
	}
}

// handOverLocked begins to stop a key that a peer has claimed. The offer may have expired, because
// the store is slow.
func (p *placer[T]) handOverLocked(key string, to *peer) bool {
	a, o := p.replica.active[key], p.offers[key]
	if a == nil || !a.servingLocked() || o != nil && o.to != to {
		return false
	}
	if reason := p.reasonLocked(); reason == ReasonDrain || a.callers == a.streams {
		a.stopLocked(reason)
		return true
	}
	if o != nil {
		p.closeOfferLocked(o)
	}
	a.paused = true
	p.openOfferLocked(key, a, to).deadline = p.now() + a.pause
	return true
}

// adoptLocked begins to take an offered or assigned key, unless this replica declines it.
func (p *placer[T]) adoptLocked(m group.Message) bool {
	r := p.replica
	if a, ok := p.adoptions[m.Key]; ok && m.Kind == kindOffer && a.from != m.Peer && p.acceptingLocked() {
		// The sender got the key first, so this replica is still waiting for it.
		p.adoptions[m.Key] = adoption{m.Peer, a.cancel}
		p.group.Send(group.Message{Peer: m.Peer, Kind: kindClaim, Key: m.Key})
		return true
	}
	switch {
	case r.config.Address == "" && !r.listed.has(m.Key):
		p.group.Send(group.Message{Peer: m.Peer, Kind: kindUnlisted})
		return false
	case !p.acceptingLocked(), r.reserved[m.Key] != nil,
		p.starts.suspect() && m.Kind == kindAssign,
		m.Limit > 0 && (p.keptLocked() >= m.Limit || len(p.adoptions) >= maxRequests):
		return false
	}
	r.reserveLocked(m.Key)
	p.group.Publish() // shows the peer that this replica responds, however long the start takes
	ctx, cancel := context.WithTimeout(r.keeping, lookupTimeout+r.config.DrainTimeout+r.config.HookTimeout)
	p.adoptions[m.Key] = adoption{m.Peer, cancel}
	r.wg.Go(func() {
		defer cancel()
		p.adopt(ctx, m)
	})
	return true
}

func (p *placer[T]) adopt(ctx context.Context, m group.Message) {
	r := p.replica
	var a *activation[T]
	l, err := p.acquire(ctx, m)
	if err == nil {
		a, _ = r.activate(l) // logged
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(p.adoptions, m.Key)
	if a != nil {
		a.moved = m.Kind == kindOffer
		r.admitLocked(a, 0)
	} else {
		r.unreserveLocked(m.Key)
	}
	if err != nil || m.Kind == kindAssign {
		p.group.Send(group.Message{Peer: m.Peer, Kind: kindEnd, Key: m.Key})
	} else if a == nil {
		p.starts.backOff(p.now())
	}
}

func (p *placer[T]) acquire(ctx context.Context, m group.Message) (*holder.Lease, error) {
	if m.Kind == kindAssign {
		return p.replica.holder.Acquire(ctx, m.Key, p.replica.asKey)
	}
	claim := sync.OnceFunc(func() { p.group.Send(group.Message{Peer: m.Peer, Kind: kindClaim, Key: m.Key}) })
	return p.replica.holder.Await(ctx, m.Key, p.replica.asKey, holder.WithWaitObserver(func(lease.HeldError) { claim() }))
}
