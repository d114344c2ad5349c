package ondemand

import (
	"errors"
	"time"

	"github.com/leasenode/leasenode/holder/internal/group"
	"github.com/leasenode/leasenode/internal/base/wakeup"
)

// A free key goes to whichever replica asks first. So before a replica releases a listed key that no peer has claimed,
// as after a failure, it invites the peer with the highest priority into the key's wait queue.

// invitationTimeout is how long a release waits for that peer, which may be dead.
const invitationTimeout = 500 * time.Millisecond

// invitation is an offer of a key that does not run. The replica's mutex guards it. The zero value is none.
type invitation struct {
	to       string
	answered chan struct{}
}

// answer reports whether a peer has been invited, and ends the wait for it.
func (i *invitation) answer(peer string) bool {
	if i.to != peer {
		return false
	}
	wakeup.Signal(i.answered)
	return true
}

// inviteSuccessor precedes the release. startErr is the error of the start hook, if the key has not run.
func (a *activation[T]) inviteSuccessor(startErr error) {
	if answered := a.sendInvitation(startErr); answered != nil {
		select {
		case <-answered:
		case <-time.After(invitationTimeout):
		}
	}
}

func (a *activation[T]) sendInvitation(startErr error) (answered chan struct{}) {
	r, p := a.replica, a.replica.placer
	r.mu.Lock()
	defer r.mu.Unlock()
	refused := errors.Is(startErr, ErrRefused) || a.reason == ReasonRejected // every peer would refuse it too
	if !r.listed.has(a.key) || a.claimed || refused || !a.lease.Held() {
		return nil
	}
	to := p.peers.favorite(p.now(), r.mode)
	if to == nil {
		return nil
	}
	a.invitation = invitation{to: to.Name, answered: make(chan struct{}, 1)}
	p.group.Send(group.Message{Peer: to.Name, Kind: kindOffer, Key: a.key, Urgent: true})
	return a.invitation.answered
}
