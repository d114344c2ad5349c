package workload

import (
	"context"
	"sync"
	"time"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/lease"
)

// MemberClient is the part of a client by which members are changed.
type MemberClient interface {
	Status(ctx context.Context) (client.Status, error)
	ChangeMember(ctx context.Context, change lease.MemberChange) error
}

// Operator changes the members of a cluster as its administrator would: it takes votes and
// members away when a fault asks for it, and makes every node a voter again afterwards. It
// never asks for what would lose data by design, as two empty disks of three. Safe for
// concurrent use.
type Operator struct {
	client MemberClient
	// changing is full while the members are changed. It is no mutex: in a simulation, time
	// stands still while anybody waits for one.
	changing chan struct{}

	mu sync.Mutex
	// voters are the nodes that certainly have a vote, and their disk.
	voters map[string]bool
	// held are those that are to stay without a vote for now.
	held map[string]bool
}

const (
	// operatorPause is between two looks at the members, operatorTimeout bounds a change.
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

// LoseDisk reports whether the cluster can do without the disk of a node, which is not a
// voter from then on. Another disk is not lost before the node is one again.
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

// takeVote notes that a node will have no vote, if all the others have one.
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

// Demote and Remove take the vote, or the membership, of a node until [Operator.Restore],
// if all others are voters.
func (o *Operator) Demote(ctx context.Context, node string) {
	o.applyAction(ctx, lease.MemberDemote, node)
}

// Remove is described at [Operator.Demote].
func (o *Operator) Remove(ctx context.Context, node string) {
	o.applyAction(ctx, lease.MemberRemove, node)
}

func (o *Operator) applyAction(ctx context.Context, action lease.MemberAction, node string) {
	// Before the wait for another change, which may last until after Restore.
	o.mu.Lock()
	o.held[node] = true
	o.mu.Unlock()
	o.changing <- struct{}{}
	defer o.done()
	if o.takeVote(node) {
		o.change(ctx, action, node)
	}
}

// Lead makes a node the leader.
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

// Run makes every node that may be one a voter, until ctx ends.
func (o *Operator) Run(ctx context.Context) {
	for ctx.Err() == nil {
		o.repair(ctx)
		select {
		case <-ctx.Done():
		case <-time.After(operatorPause):
		}
	}
}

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
		if o.change(ctx, lease.MemberPromote, node) {
			o.promoted(ctx, node)
		}
	}
}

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

// promoted notes that a node is a voter, if it also answers: the member may be one whose
// disk is lost and that was not replaced yet.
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

func (o *Operator) change(ctx context.Context, action lease.MemberAction, node string) bool {
	ctx, cancel := context.WithTimeout(ctx, operatorTimeout)
	defer cancel()
	return o.client.ChangeMember(ctx, lease.MemberChange{Action: action, ID: node}) == nil
}
