package ondemand

import "time"

// New offers go to the peers that report the fewest keys, but a report does not include an offer that the peer has yet
// to accept. So this replica counts those offers itself, in peer.offered. Otherwise it would send all its keys to the
// same peer.

// offerState is the state of an open offer. It can only advance from offerUnclaimed, in this order.
type offerState uint8

const (
	offerAssigned  offerState = iota // the key is free, and the peer was asked to start it
	offerUnclaimed                   // the key is this replica's, and the peer has not responded
	offerPreparing                   // the key is this replica's, and the peer is preparing it, or waiting for a turn
	offerClaimed                     // the key is this replica's, and the peer is waiting for it at the cluster
)

// offer is a key that this replica has asked a peer to take.
type offer[T any] struct {
	key     string
	state   offerState
	running *activation[T] // nil in the state offerAssigned
	to      *peer
	// peerEpoch shows whether the peer is alive. A peer publishes its reports through its membership lease, whose epoch
	// increases with each report. peerEpoch is that epoch at the offer or the latest kindPreparing.
	peerEpoch uint64
	deadline  time.Duration // when the offer expires, unless it is claimed
	ended     chan struct{} // closed when the offer ends, whatever the result
}

// peerSilent reports whether the peer has published nothing since the offer, or its latest kindPreparing.
func (o *offer[T]) peerSilent() bool { return o.to.Epoch == o.peerEpoch }

// offerBook holds the open offers of a replica, and counts them, so that placement can allow for
// the keys that are about to move. The replica's mutex guards it.
type offerBook[T any] struct {
	byKey     map[string]*offer[T]
	unclaimed int // offers in the state offerUnclaimed
	preparing int // offers in the state offerPreparing
	claimed   int // offers in the state offerClaimed
}

// awaitingClaim counts the running keys that are on offer, and not claimed yet.
func (b *offerBook[T]) awaitingClaim() int { return b.unclaimed + b.preparing }

func (b *offerBook[T]) has(key string) bool { return b.byKey[key] != nil }

// open adds an offer for a key that has none. local is nil if the key is free.
func (b *offerBook[T]) open(key string, local *activation[T], to *peer, now time.Duration) *offer[T] {
	o := &offer[T]{
		key:       key,
		state:     offerUnclaimed,
		running:   local,
		to:        to,
		peerEpoch: to.Epoch,
		deadline:  now + offerTimeout,
		ended:     make(chan struct{}),
	}
	if local == nil {
		o.state = offerAssigned
	}
	b.byKey[key] = o
	b.addToCounts(o, 1)
	return o
}

// openAssignment records that a peer was asked to start a free key.
func (b *offerBook[T]) openAssignment(key string, to *peer, now time.Duration) *offer[T] {
	return b.open(key, nil, to, now)
}

// advance records the peer's response to o.
func (b *offerBook[T]) advance(o *offer[T], to offerState) {
	b.addToCounts(o, -1)
	o.state = max(o.state, to)
	b.addToCounts(o, 1)
}

// close removes o, and wakes whoever waits for its end.
func (b *offerBook[T]) close(o *offer[T]) {
	b.addToCounts(o, -1)
	delete(b.byKey, o.key)
	close(o.ended)
}

// withdraw closes the offer of the running key a, if there is one.
func (b *offerBook[T]) withdraw(a *activation[T]) {
	if o := b.byKey[a.key]; o != nil && o.running == a {
		b.close(o)
	}
}

// addToCounts adds n to the counters that include o in its present state.
func (b *offerBook[T]) addToCounts(o *offer[T], n int) {
	switch o.state {
	case offerAssigned:
		o.to.offered += n
	case offerUnclaimed:
		o.to.offered += n
		b.unclaimed += n
	case offerPreparing: // from here on, the peer's own report includes the key, so o.to.offered must not
		b.preparing += n
	case offerClaimed:
		b.claimed += n
	}
}
