package workload

import (
	"context"
	"sync"
	"time"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/lease"
)

// MemberClient is the membership API of a client.
type MemberClient interface {
	Status(ctx context.Context) (client.Status, error)
	ChangeMember(ctx context.Context, change lease.MemberChange) error
}

// Operator changes the cluster's membership as a careful administrator would. Faults ask it to demote or remove
// a node, or for permission to wipe a disk. [Operator.Run] brings such nodes back in the background:
//
//	pending (waits to join)  -- add or replace -->  learner (has no vote)  -- promote -->  voter
//
// It lets only one node at a time lose its vote or its disk. Wiping two of three disks, for example, would lose
// data through no fault of the cluster. It is safe for concurrent use.
type Operator struct {
	client MemberClient
	// changeLock is a lock that serializes membership changes: a send acquires it, and unlockChanges releases it. It
	// is not a mutex because, in a simulation, time cannot advance while a goroutine waits for one.
	changeLock chan struct{}

	mu sync.Mutex
	// voters has every node. The value is true if the node is known to be a voter with an intact disk.
	voters map[string]bool
	// keptOut has the nodes whose fault is still in progress. They are not promoted until Restore.
	keptOut map[string]bool
}

const (
	// operatorPause is the polling interval, and operatorTimeout limits one change.
	operatorPause   = 300 * time.Millisecond
	operatorTimeout = 5 * time.Second
)

// NewOperator returns the operator of a cluster in which all nodes are voters.
func NewOperator(client MemberClient, nodes []string) *Operator {
	o := &Operator{client: client, changeLock: make(chan struct{}, 1), voters: map[string]bool{}, keptOut: map[string]bool{}}
	for _, node := range nodes {
		o.voters[node] = true
	}
	return o
}

// LoseDisk reports whether the node's disk can be wiped safely. If so, it allows no other loss
// until the node is a voter again.
func (o *Operator) LoseDisk(node string) bool {
	select {
	case o.changeLock <- struct{}{}:
		defer o.unlockChanges()
		return o.tryMarkNonVoter(node)
	default: // a change is in progress
		return false
	}
}

func (o *Operator) unlockChanges() { <-o.changeLock }

// tryMarkNonVoter marks node as a non-voter if all other nodes are voters, and reports whether it did.
func (o *Operator) tryMarkNonVoter(node string) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	for other, votes := range o.voters {
		if other != node && !votes {
			return false
		}
	}
	o.voters[node] = false
	return true
}

// Demote demotes node until [Operator.Restore], if all other nodes are voters.
func (o *Operator) Demote(ctx context.Context, node string) {
	o.takeVoteAway(ctx, lease.MemberDemote, node)
}

// Remove removes node until [Operator.Restore], if all other nodes are voters.
func (o *Operator) Remove(ctx context.Context, node string) {
	o.takeVoteAway(ctx, lease.MemberRemove, node)
}

// takeVoteAway demotes or removes node, if that is safe.
func (o *Operator) takeVoteAway(ctx context.Context, action lease.MemberAction, node string) {
	// Mark the node first. Restore may be called while this waits for the lock, and nothing would ever clear a
	// mark that was set after that.
	o.mu.Lock()
	o.keptOut[node] = true
	o.mu.Unlock()
	o.changeLock <- struct{}{}
	defer o.unlockChanges()
	safe := o.tryMarkNonVoter(node)
	if safe {
		o.requestChange(ctx, action, node)
	}
}

// Lead transfers leadership to node.
func (o *Operator) Lead(ctx context.Context, node string) {
	o.changeLock <- struct{}{}
	defer o.unlockChanges()
	o.requestChange(ctx, lease.MemberTransfer, node)
}

// Restore lets a node become a voter again.
func (o *Operator) Restore(node string) {
	o.mu.Lock()
	defer o.mu.Unlock()
	delete(o.keptOut, node)
}

// Run adds, replaces and promotes eligible nodes until ctx is done.
func (o *Operator) Run(ctx context.Context) {
	for ctx.Err() == nil {
		o.repair(ctx)
		select {
		case <-ctx.Done():
		case <-time.After(operatorPause):
		}
	}
}

// repair makes one attempt to add or replace each pending node, and to promote each non-voter.
func (o *Operator) repair(ctx context.Context) {
	o.changeLock <- struct{}{}
	defer o.unlockChanges()
	statusCtx, cancel := context.WithTimeout(ctx, operatorTimeout)
	defer cancel()
	status, err := o.client.Status(statusCtx)
	if err != nil {
		return
	}

	members := map[string]bool{}
	for _, m := range status.Members {
		members[m.ID] = true
		// A demotion that timed out can still take effect after the node was promoted again. So believe the
		// cluster.
		if m.Role == "learner" {
			o.mu.Lock()
			o.voters[m.ID] = false
			o.mu.Unlock()
		}
	}

	for _, p := range status.Pending {
		action := lease.MemberAdd
		if members[p.ID] { // a member that waits to join has lost its disk
			action = lease.MemberReplace
		}
		o.requestChange(ctx, action, p.ID)
	}

	for _, node := range o.promotable() {
		succeeded := o.requestChange(ctx, lease.MemberPromote, node)
		if succeeded {
			o.confirmVoter(ctx, node)
		}
	}
}

// promotable returns the non-voters that may be promoted.
func (o *Operator) promotable() []string {
	o.mu.Lock()
	defer o.mu.Unlock()
	var nodes []string
	for node, votes := range o.voters {
		if !votes && !o.keptOut[node] {
			nodes = append(nodes, node)
		}
	}
	return nodes
}

// confirmVoter marks node as a voter if it is healthy. An unhealthy one may have lost its disk and
// await replacement.
func (o *Operator) confirmVoter(ctx context.Context, node string) {
	ctx, cancel := context.WithTimeout(ctx, operatorTimeout)
	defer cancel()
	status, err := o.client.Status(ctx)
	if err != nil {
		return
	}
	for _, m := range status.Members {
		if m.ID == node && m.Healthy {
			o.mu.Lock()
			o.voters[node] = true
			o.mu.Unlock()
		}
	}
}

// requestChange requests a membership change, and reports whether it succeeded.
func (o *Operator) requestChange(ctx context.Context, action lease.MemberAction, node string) bool {
	ctx, cancel := context.WithTimeout(ctx, operatorTimeout)
	defer cancel()
	return o.client.ChangeMember(ctx, lease.MemberChange{Action: action, ID: node}) == nil
}
