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

// Operator changes the membership as an administrator would. It demotes and removes members for
// faults, and restores them as voters afterwards. It never requests a change that must lose data,
// such as wiping two of three disks. It is safe for concurrent use.
type Operator struct {
	client MemberClient
	// changing serializes membership changes. It is a channel because waiting for a mutex stops
	// simulated time.
	changing chan struct{}

	mu sync.Mutex
	// voters holds the nodes that are known to be voters with an intact disk.
	voters map[string]bool
	// held holds the nodes that must not be promoted yet.
	held map[string]bool
}

const (
	// operatorPause is the polling interval, and operatorTimeout limits one change.
	operatorPause   = 300 * time.Millisecond
	operatorTimeout = 5 * time.Second
)

// NewOperator returns the operator of a cluster in which all nodes are voters.
func NewOperator(client MemberClient, nodes []string) *Operator {
	o := &Operator{client: client, changing: make(chan struct{}, 1), voters: map[string]bool{}, held: map[string]bool{}}
	for _, node := range nodes {
		o.voters[node] = true
	}
	return o
}

// LoseDisk reports whether the node's disk can be wiped safely. If so, it allows no other loss
// until the node is a voter again.
func (o *Operator) LoseDisk(node string) bool {
	select {
	case o.changing <- struct{}{}:
		defer o.done()
		return o.takeVote(node)
	default:
		return false
	}
}

func (o *Operator) done() { <-o.changing }

// takeVote marks node as a non-voter, if all other nodes are voters.
func (o *Operator) takeVote(node string) bool {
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
	o.applyAction(ctx, lease.MemberDemote, node)
}

// Remove removes node until [Operator.Restore], if all other nodes are voters.
func (o *Operator) Remove(ctx context.Context, node string) {
	o.applyAction(ctx, lease.MemberRemove, node)
}

func (o *Operator) applyAction(ctx context.Context, action lease.MemberAction, node string) {
	// Set this before waiting for another change, which may outlast Restore.
	o.mu.Lock()
	o.held[node] = true
	o.mu.Unlock()
	o.changing <- struct{}{}
	defer o.done()
	safe := o.takeVote(node)
	if safe {
		o.change(ctx, action, node)
	}
}

// Lead transfers leadership to node.
func (o *Operator) Lead(ctx context.Context, node string) {
	o.changing <- struct{}{}
	defer o.done()
	o.change(ctx, lease.MemberTransfer, node)
}

// Restore lets a node become a voter again.
func (o *Operator) Restore(node string) {
	o.mu.Lock()
	defer o.mu.Unlock()
	delete(o.held, node)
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
	o.changing <- struct{}{}
	defer o.done()
	look, cancel := context.WithTimeout(ctx, operatorTimeout)
	defer cancel()
	status, err := o.client.Status(look)
	if err != nil {
		return
	}

	members := map[string]bool{}
	for _, m := range status.Members {
		members[m.ID] = true
		if m.Role == "learner" { // a request that timed out can arrive after the next promotion
			o.mu.Lock()
			o.voters[m.ID] = false
			o.mu.Unlock()
		}
	}

	for _, p := range status.Pending {
		action := lease.MemberAdd
		if members[p.ID] {
			action = lease.MemberReplace
		}
		o.change(ctx, action, p.ID)
	}

	for _, node := range o.withoutVote() {
		succeeded := o.change(ctx, lease.MemberPromote, node)
		if succeeded {
			o.promoted(ctx, node)
		}
	}
}

// withoutVote returns the non-voters that may be promoted.
func (o *Operator) withoutVote() []string {
	o.mu.Lock()
	defer o.mu.Unlock()
	var nodes []string
	for node, votes := range o.voters {
		if !votes && !o.held[node] {
			nodes = append(nodes, node)
		}
	}
	return nodes
}

// promoted marks node as a voter if it is healthy. An unhealthy one may have lost its disk and
// await replacement.
func (o *Operator) promoted(ctx context.Context, node string) {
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

// change requests a membership change, and reports whether it succeeded.
func (o *Operator) change(ctx context.Context, action lease.MemberAction, node string) bool {
	ctx, cancel := context.WithTimeout(ctx, operatorTimeout)
	defer cancel()
	return o.client.ChangeMember(ctx, lease.MemberChange{Action: action, ID: node}) == nil
}
