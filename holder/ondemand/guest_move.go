package ondemand

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/leasenode/leasenode/holder/internal/group"
	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/lease"
)

// RefusedMoveError means that [Guest.Move] has changed nothing.
type RefusedMoveError struct{ Reason error }

func (e *RefusedMoveError) Error() string { return e.Reason.Error() }
func (e *RefusedMoveError) Unwrap() error { return e.Reason }

// Moved is the result of [Guest.Move]. From equals To if the key was there already.
type Moved struct {
	From, To Peer
	Epoch    uint64
}

// Move hands a running key to the replica with an owner's name, or an address whose scheme may be omitted. It returns when
// that serves the key. Balancing then leaves the key there, unless the replica is offloading.
//
// It returns a [*RefusedMoveError] if the move cannot begin, or if a higher priority would undo it. After any other error,
// the key stays with its owner or goes to the target, which can happen after the return. It is safe to retry.
func (g *Guest) Move(ctx context.Context, key, target string) (Moved, error) {
	moved, err := g.planMove(ctx, key, target)
	if err != nil {
		return Moved{}, &RefusedMoveError{err}
	}
	if moved.From != moved.To {
		moved.Epoch, err = g.handOver(ctx, key, moved.To)
		if err != nil {
			return Moved{}, err
		}
	}
	return moved, g.awaitServing(ctx, key, moved)
}

func (g *Guest) planMove(ctx context.Context, key, target string) (Moved, error) {
	current, err := g.get(ctx, key)
	if err != nil {
		return Moved{}, err
	}
	listing, cancel := context.WithTimeout(ctx, AnswerTimeout)
	defer cancel()
	replicas, err := Inspect(listing, g.store, g.service)
	if err != nil {
		return Moved{}, err
	}
	return decideMove(current, replicas, target)
}

// decideMove has no side effects.
func decideMove(current lease.Result, replicas []ReplicaInfo, target string) (Moved, error) {
	to, found := replicaAt(replicas, target)
	from := slices.IndexFunc(replicas, func(r ReplicaInfo) bool { return r.Owner == current.Record.Owner })
	better := slices.IndexFunc(replicas, func(r ReplicaInfo) bool {
		return r.Priority > to.Priority && r.Accepting && !r.Suspended
	})
	switch {
	case len(replicas) == 0:
		return Moved{}, errors.New("the service has no replica; check its name")
	case !found:
		return Moved{}, fmt.Errorf("no replica has the address or the owner %q", target)
	case current.Remaining <= 0:
		return Moved{}, errors.New("the key has no owner: either it is misspelled, or its tenant starts with the next request")
	case from < 0:
		return Moved{}, fmt.Errorf("the key's owner, %q, is not a replica; if it is a command, retry when it has ended", current.Record.Owner)
	case !to.Accepting && replicas[from].Peer != to.Peer:
		return Moved{}, fmt.Errorf("the replica %q takes no keys, because it is full, unhealthy, recovering or shutting down",
			to.label())
	case better >= 0:
		return Moved{}, fmt.Errorf("the replica %q would take the key back, because its priority is %d and the target's %d; "+
			"stop that replica, or restart the target with its priority", replicas[better].label(), replicas[better].Priority, to.Priority)
	}
	return Moved{From: replicas[from].Peer, To: to.Peer, Epoch: current.Record.Epoch}, nil
}

// replicaAt prefers a replica that takes keys, because the previous process at an address stays listed for a while.
func replicaAt(replicas []ReplicaInfo, target string) (at ReplicaInfo, found bool) {
	for _, r := range replicas {
		matches := target != "" && (r.Owner == target || r.Address == target || strings.HasSuffix(r.Address, "://"+target))
		if matches && !at.Accepting {
			at, found = r, true
		}
	}
	return at, found
}

// handOver returns the epoch at which the target has been granted the key.
func (g *Guest) handOver(ctx context.Context, key string, to Peer) (epoch uint64, err error) {
	target := g.converse(to.Owner, kindClaim, echoKey) // only checks that the target is alive
	if err := g.awaitPeer(ctx, target); err != nil {
		return 0, &RefusedMoveError{fmt.Errorf("the replica %q: %w", to.label(), err)}
	}
	claim := g.converse("", kindClaim, key)
	defer func() {
		claim.end()
		// An owner that has begun to stop cannot stay, and the target must remain first in the queue.
		if err != nil && (claim.peer == "" || g.hasStayed(context.WithoutCancel(ctx), claim)) {
			g.group.Send(group.Message{Peer: to.Name, Kind: kindEnd, Key: key})
		}
	}()
	ends := g.count(to.Name, kindEnd, key) // of earlier moves
	if err := g.offer(ctx, group.Message{Peer: to.Name, Kind: kindOffer, Key: key}); err != nil {
		return 0, fmt.Errorf("the replica %q: %w", to.label(), err)
	}

	for {
		hasGivenUp := g.count(to.Name, kindEnd, key) > ends || !target.findPeer()
		current, err := g.get(ctx, key)
		switch owner := current.Record.Owner; {
		case err != nil:
			return 0, err
		case owner == to.Owner:
			return current.Record.Epoch, nil
		case hasGivenUp:
			return 0, fmt.Errorf("the replica %q has stopped waiting for the key", to.label())
		case owner != claim.owner:
			claim = g.converse(owner, kindClaim, key)
		}
		if _, err := claim.step(); err != nil {
			return 0, fmt.Errorf("the owner, %q: %w", claim.owner, err)
		}
		if !wakeup.Sleep(ctx, pollInterval) {
			return 0, context.Cause(ctx)
		}
	}
}

// hasStayed reports whether the owner is known to serve the key, after the end of a claim.
func (g *Guest) hasStayed(ctx context.Context, claim *conversation) bool {
	ctx, cancel := context.WithTimeout(ctx, stayTimeout)
	defer cancel()
	declines := g.count(claim.peer, kindEnd, claim.key)
	echo := rand.Text() // an ordinary echo could be that of the claim
	g.group.Send(group.Message{Peer: claim.peer, Kind: kindPreparing, Key: claim.key, Urgent: true})
	defer claim.end()
	g.group.Send(group.Message{Peer: claim.peer, Kind: kindClaim, Key: echo})
	for g.count(claim.peer, kindEnd, echo) == 0 {
		if !wakeup.Sleep(ctx, guestPollInterval) {
			return false
		}
	}
	current, err := g.get(ctx, claim.key) // a replica does not decline for a key that has left
	isOwner := err == nil && current.Record.Owner == claim.owner && current.Remaining > 0
	return isOwner && g.count(claim.peer, kindEnd, claim.key) == declines
}

// awaitPeer waits until a replica has responded.
func (g *Guest) awaitPeer(ctx context.Context, c *conversation) error {
	for g.count(c.peer, kindEnd, echoKey) == 0 {
		if _, err := c.step(); err != nil {
			return err
		}
		if !wakeup.Sleep(ctx, guestPollInterval) {
			return context.Cause(ctx)
		}
	}
	return nil
}

// awaitServing returns when the start of the key has succeeded. A replica declines kindPreparing until then.
func (g *Guest) awaitServing(ctx context.Context, key string, moved Moved) error {
	probe := g.converse(moved.To.Owner, kindPreparing, key)
	defer probe.end()
	for wakeup.Sleep(ctx, pollInterval) {
		serving, err := probe.step()
		if err != nil {
			return fmt.Errorf("the replica %q: %w", moved.To.label(), err)
		}
		current, err := g.get(ctx, key)
		switch {
		case err != nil:
			return err
		case current.Record.Epoch != moved.Epoch || current.Remaining <= 0:
			return fmt.Errorf("the replica %q has given the key up again; its log says why", moved.To.label())
		case serving:
			return nil
		}
	}
	return context.Cause(ctx)
}

func (g *Guest) get(ctx context.Context, key string) (lease.Result, error) {
	ctx, cancel := context.WithTimeout(ctx, AnswerTimeout)
	defer cancel()
	return g.store.Get(ctx, lease.GetRequest{Key: key})
}
