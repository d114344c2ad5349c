package ondemand

import (
	"context"
	"sync"
	"time"

	"github.com/leasenode/leasenode/holder/internal/group"
)

// placeInterval is the time between two ticks of the placer.
const placeInterval = 200 * time.Millisecond

// placer is a replica's part in spreading keys over its service. There is no coordinator: each replica
// publishes a report with its key count, reads those of the other replicas, its peers, and decides
// which of its own keys to give away.
//
// This file has the placer's loop and the report. The other duties have a file each:
//
//   - balancer.go and drain_moves.go decide when keys leave.
//   - offers.go gives keys to peers, and adopter.go takes keys from them.
//   - messages.go is the protocol between those two.
//   - probes.go checks that peers are reachable.
//
// To move a key, its owner sends a peer an "offer", which the peer accepts with a "claim". The peer then "adopts"
// the key: it acquires and starts it. A replica is "suspect" after several different keys in a row have failed on it.
//
// The replica's mutex guards the placer.
type placer[T any] struct {
	replica *Replica[T]
	group   *group.Group  // carries the reports and messages
	wake    chan struct{} // signaled when there may be work before the next tick
	// probe is the function of [Replica.SetProbe], or nil.
	probe func(ctx context.Context, address string) error

	peers         peers
	startFailures startRecord  // says whether this replica is suspect
	offers        offerBook[T] // those that this replica has made
	adopter       adopter[T]
	balancer      balancer[T]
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
			p.drainOrTakeLocked()
			p.replica.mu.Unlock()
		case <-ticker.C:
			p.replica.mu.Lock()
			p.tickLocked(ctx, &probes)
			p.drainOrTakeLocked()
			p.replica.mu.Unlock()
		}
	}
}

// drainOrTakeLocked does the work that should not wait for a tick. A replica that is draining (giving up all its keys
// to shut down) offers the next ones. Any other acquires its share of the ownerless "listed" keys: those of
// [Config.Keys], which must run even without requests.
func (p *placer[T]) drainOrTakeLocked() {
	if p.replica.draining() {
		p.drainLocked()
	} else {
		p.replica.listed.takeLocked()
	}
}

// tickLocked does the periodic work, and publishes a new report if this replica's status has changed, or its key count
// by more than 2%.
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
		Suspect:   p.startFailures.suspect(),
	}
}

// keyCountLocked returns the key count for this replica's report. It starts from replica.reserved, which has all keys
// that are starting, running or stopping here. It subtracts the stopping ones, which are about to leave, and those that
// a peer has claimed, which that peer already counts.
func (p *placer[T]) keyCountLocked() int {
	return len(p.replica.reserved) - p.replica.stopping - p.offers.claimed
}

// acceptingLocked reports whether this replica takes more keys from its peers.
func (p *placer[T]) acceptingLocked() bool {
	r := p.replica
	onTrial := p.startFailures.suspect() && len(p.adopter.adoptions) > 0 // a suspect replica tries one key at a time
	willing := !r.draining() && r.mode == ModeNormal && len(r.reserved) < r.config.MaxKeys
	// It is unable while it backs off after failed starts, or while all peers say that they cannot reach it.
	able := !onTrial && p.now() >= p.startFailures.retryAt && !p.peers.allComplain(p.now())
	return willing && able
}

// wantsFreeKeysLocked reports whether this replica is a good place for a key that runs nowhere.
func (p *placer[T]) wantsFreeKeysLocked() bool {
	return p.acceptingLocked() && !p.startFailures.suspect()
}

// loadsLocked returns the key counts as they will be if all open offers succeed. It leaves out the
// suspect peers, whose latest starts have failed; see [startRecord].
func (p *placer[T]) loadsLocked() loads {
	trusted, _ := p.peers.available(p.now())
	return loads{own: p.keyCountLocked() - p.offers.unclaimed, peers: trusted}
}

// loadsWithSuspectsLocked is like loadsLocked, but includes the suspect peers. A peer stays suspect until a key
// succeeds on it, so balancing uses these loads to give it that chance.
func (p *placer[T]) loadsWithSuspectsLocked() loads {
	trusted, suspect := p.peers.available(p.now())
	return loads{own: p.keyCountLocked() - p.offers.unclaimed, peers: append(trusted, suspect...)}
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
