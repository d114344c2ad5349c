package ondemand

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/internal/group"
	"github.com/leasenode/leasenode/holder/ondemand/internal/handover"
	"github.com/leasenode/leasenode/lease"
)

// The kinds of messages. To move a key, its owner sends an offer. The peer joins the key's wait queue
// at the store, and sends a claim. Only then does the owner begin the move; see package handover.
// When it releases the key, the store grants it to the peer in the same step.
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
	// drainWindow limits the keys that a draining replica has in transit.
	drainWindow = 256
	// maxAdoptions limits the keys for which a replica waits at the store in order to balance.
	maxAdoptions = 512
	offerTimeout = 2 * time.Second
	// restTime is how long balancing skips a key that a peer has declined.
	restTime = 5 * time.Second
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
	starting  int                  // adoptions that have their lease
	starts    startRecord
	// unclaimed counts the offers of own keys that have no claim yet, and claimed the others.
	unclaimed, claimed int

	balanceAt time.Duration // when the present imbalance has lasted; 0 if there is none
}

// offer is a key that this replica has offered or assigned to a peer.
type offer[T any] struct {
	key      string
	local    *activation[T] // nil for a free key
	to       *peer
	epoch    uint64        // of the peer's report at that time
	deadline time.Duration // for the claim
	claimed  bool
	ended    chan struct{}
}

// adoption is a key that this replica is acquiring or starting for a peer.
type adoption struct {
	from   string
	cancel context.CancelFunc
}

func newPlacer[T any](r *Replica[T]) *placer[T] {
	p := &placer[T]{replica: r, wake: make(chan struct{}, 1), offers: map[string]*offer[T]{}, adoptions: map[string]adoption{}}
	p.group = group.New(group.Config{
		Store: r.store, Prefix: MemberPrefix + r.config.Service + "/", Owner: r.holder.Owner(), TTL: r.config.Holder.TTL,
		Attributes: r.token.mark(nil), Report: p.report, Receive: p.receive, Log: r.log,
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
	if p.replica.draining() {
		p.drainBusyKeysLocked()
	} else {
		p.balanceLocked()
	}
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
	to.reachable, to.probeAt = err == nil, p.now()+probeInterval
	if err == nil {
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
	willing := !r.draining() && r.mode == ModeNormal && len(r.reserved) < r.config.MaxKeys
	able := !onTrial && p.now() >= p.starts.retryAt && !p.peers.allComplain(p.now())
	return willing && able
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
	case p.replica.mode == ModeEvacuating:
		return ReasonEvacuation
	default:
		return ReasonBalance
	}
}

// balanceLocked offers one interval's keys: all in turn if the replica cannot serve them, and otherwise the excess.
func (p *placer[T]) balanceLocked() {
	l := p.trialLoadsLocked()
	if !l.continuesBalancing() || p.now() < p.balanceAt && !l.startsBalancing() {
		p.balanceAt = 0
	} else if p.balanceAt == 0 && l.startsBalancing() {
		p.balanceAt = p.now() + settleTime
	}
	evacuates := p.reasonLocked() != ReasonBalance
	due := p.balanceAt != 0 && p.now() >= p.balanceAt
	balances := due && p.replica.mode == ModeNormal && !p.replica.config.NoBalance
	if len(l.peers) == 0 || !evacuates && !balances {
		return
	}
	// Keys that are slow to stop are unavailable, so they delay further moves.
	pace := min(l.pace(), maxRequests-p.replica.stopping) - p.unclaimed
	cheap, costly := p.movableLocked(pace)
	costly = costly[:min(len(costly), l.cuttingPace())]
	for i, a := range slices.Concat(cheap, costly) {
		l = p.trialLoadsLocked()
		switch {
		case evacuates:
			p.offerLocked(a, l.least().name, 0)
		case l.startsBalancing(), l.continuesBalancing() && i < len(cheap): // a small difference is worth no cut
			p.offerLocked(a, l.least().name, l.share())
		}
	}
}

// drainBusyKeysLocked begins the moves that will have to wait, so that none misses the gap between two
// requests. They need no successor, because their clients start them elsewhere.
func (p *placer[T]) drainBusyKeysLocked() {
	for _, a := range p.replica.active {
		if a.movableLocked() && a.usage.WouldWait(p.replica.drain.move(a), p.now()) {
			p.beginMoveLocked(a)
		}
	}
}

// beginMoveLocked makes a key move, unless it is doing so.
func (p *placer[T]) beginMoveLocked(a *activation[T]) {
	switch r := p.replica; {
	case a.usage.Phase() != handover.Serving:
	case r.draining():
		a.moveLocked(ReasonDrain, r.drain.move(a))
	default:
		a.moveLocked(p.reasonLocked(), handover.Move{Deadline: p.now() + r.config.DrainTimeout, Extension: r.config.DrainTimeout})
	}
}

// drainLocked offers the next keys, or moves all if there is no peer or no time.
func (p *placer[T]) drainLocked() {
	r := p.replica
	switch inTransit := p.unclaimed + r.stopping; {
	case r.stopping == len(r.active):
	case p.now() >= r.drain.searchBy || len(p.loadsLocked().peers) == 0:
		for _, a := range r.active {
			p.beginMoveLocked(a)
		}
	case inTransit <= drainWindow/2:
		for _, a := range slices.Concat(p.movableLocked(drainWindow - inTransit)) {
			p.offerLocked(a, p.loadsLocked().least().name, 0)
		}
	}
}

// movableLocked returns the n keys that are cheapest to move. The costly ones may have callers to cut.
func (p *placer[T]) movableLocked(n int) (cheap, costly []*activation[T]) {
	var byCost [handover.Costs][]*activation[T]
	r, now := p.replica, p.now()
	affordable := handover.CutsRequests
	for key, a := range r.active {
		if len(byCost[handover.Free]) >= n {
			return byCost[handover.Free], nil
		}
		switch cost := a.usage.Cost(now, r.config.DrainTimeout); {
		case !a.movableLocked() || p.offers[key] != nil:
		case now < a.restUntil && !r.draining(): // it was merely declined, and still precedes costlier keys
			affordable = min(affordable, max(cost, handover.Delays))
		default:
			byCost[cost] = append(byCost[cost], a)
		}
	}
	all := slices.Concat(byCost[:affordable+1]...)
	all = all[:min(max(0, n), len(all))]
	split := min(len(all), len(byCost[handover.Free])+len(byCost[handover.Delays]))
	return all[:split], all[split:]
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
	case o.claimed:
		p.claimed += n
	default:
		o.to.offered += n
		p.unclaimed += n
	}
}

func (p *placer[T]) closeOfferLocked(o *offer[T]) {
	p.countLocked(o, -1)
	delete(p.offers, o.key)
	close(o.ended)
}

// abandonLocked closes an offer that has moved no key of this replica. If the peer has stopped
// accepting keys, a drain tries another.
func (p *placer[T]) abandonLocked(o *offer[T]) {
	p.closeOfferLocked(o)
	switch a := o.local; {
	case a == nil:
	case !p.replica.draining():
		a.usage.Stay()
		a.restUntil = p.now() + restTime
	case o.to.Accepting:
		p.beginMoveLocked(a)
	}
}

func (p *placer[T]) expireOffersLocked() {
	for _, o := range p.offers {
		switch {
		case !o.to.reachable || p.peers[o.to.Name] == nil:
			if o.claimed {
				p.group.Send(group.Message{Peer: o.to.Name, Kind: kindEnd, Key: o.key})
			}
		case o.claimed || p.now() < o.deadline:
			continue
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

// handOverLocked begins to move a key that a peer has claimed. The offer may have expired, because
// the store is slow.
func (p *placer[T]) handOverLocked(key string, to *peer) bool {
	a, o := p.replica.active[key], p.offers[key]
	switch {
	case o == nil && a != nil && a.movableLocked():
		o = p.openOfferLocked(key, a, to)
	case o == nil || o.local == nil || o.to != to:
		return false
	}
	p.countLocked(o, -1)
	o.claimed = true
	p.countLocked(o, 1)
	p.beginMoveLocked(a)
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
		m.Limit > 0 && (p.keptLocked() >= m.Limit || p.starting >= maxRequests || len(p.adoptions) >= maxAdoptions):
		return false
	}
	r.reserveLocked(m.Key)
	p.group.Publish()                                                                              // shows the peer that this replica responds, however long the start takes
	moveTime := min(r.config.DrainTimeout, lease.MaxTTL) + min(r.config.HookTimeout, lease.MaxTTL) // without overflow
	ctx, cancel := context.WithTimeout(r.keeping, lookupTimeout+moveTime)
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
		p.countStarting(1)
		a, _ = r.activate(l) // logged
		p.countStarting(-1)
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
		p.starts.fail(m.Key, p.now()) // even if it was refused, because the peer could run it
		p.starts.backOff(p.now())
	}
}

func (p *placer[T]) countStarting(n int) {
	p.replica.mu.Lock()
	defer p.replica.mu.Unlock()
	p.starting += n
}

func (p *placer[T]) acquire(ctx context.Context, m group.Message) (*holder.Lease, error) {
	if m.Kind == kindAssign {
		return p.replica.holder.Acquire(ctx, m.Key, p.replica.asKey)
	}
	claim := sync.OnceFunc(func() { p.group.Send(group.Message{Peer: m.Peer, Kind: kindClaim, Key: m.Key}) })
	return p.replica.holder.Await(ctx, m.Key, p.replica.asKey, holder.WithWaitObserver(func(lease.HeldError) { claim() }))
}
