package peer

import (
	"context"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft"
)

// This file is a member's side of a join; join.go is the new node's. A new node repeats its request until the
// operator adds it, and the member lists it as "pending" meanwhile. A node is identified by its name and its
// incarnation, which stands for its data directory.

// PendingNode is a node that is waiting to join.
type PendingNode struct {
	ID          string
	Incarnation string
	PeerAddr    string
	APIAddr     string
	// EntryVersion is the highest entry version that the node announces.
	EntryVersion uint64
}

// pendingNode is a [PendingNode] with the time of its latest request.
type pendingNode struct {
	PendingNode
	requestedAt time.Time
}

const (
	// joinInterval is how often a pending node sends its request. pendingTimeout is how long it
	// counts as pending after the latest one.
	joinInterval   = time.Second
	pendingTimeout = 5 * joinInterval
	// maxPending limits the number of pending nodes.
	maxPending = 32
)

// addPending adds the node that sent h to the pending nodes, unless it is a member already.
func (p *Port) addPending(h Handshake) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.members.Exists() || p.members.Has(h.ID, h.Incarnation) {
		return nil // the sender sees either case from the membership in the response
	}

	validID := h.ID != "" && !strings.Contains(h.ID, incarnationMark)
	if _, _, err := net.SplitHostPort(h.PeerAddr); err != nil || !validID || h.Incarnation == "" {
		return &RejectedError{ID: h.ID, Reason: "join request lacks a valid ID, incarnation or peer address"}
	}

	p.dropStalePendingLocked()
	id := p.members.ServerID(h.ID, h.Incarnation)
	if _, known := p.pending[id]; !known && len(p.pending) == maxPending {
		return &RejectedError{
			ID:     h.ID,
			Reason: fmt.Sprintf("too many nodes are waiting to join (limit %d)", maxPending),
		}
	}
	if _, known := p.pending[id]; !known {
		p.cfg.Logger.Info("received join request", "node", h.ID, "peer_addr", h.PeerAddr)
	}

	node := PendingNode{
		ID:           h.ID,
		Incarnation:  h.Incarnation,
		PeerAddr:     h.PeerAddr,
		APIAddr:      h.APIAddr,
		EntryVersion: h.EntryVersion,
	}
	p.pending[id] = pendingNode{node, time.Now()}
	return nil
}

func (p *Port) dropStalePendingLocked() {
	for id, n := range p.pending {
		if time.Since(n.requestedAt) > pendingTimeout || p.members.Has(n.ID, n.Incarnation) {
			delete(p.pending, id)
		}
	}
}

// Pending returns the nodes that are waiting to join, sorted by name.
func (p *Port) Pending() []PendingNode {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.dropStalePendingLocked()
	var nodes []PendingNode
	for _, n := range p.pending {
		nodes = append(nodes, n.PendingNode)
	}
	slices.SortFunc(nodes, func(a, b PendingNode) int {
		return strings.Compare(a.ID+incarnationMark+a.Incarnation, b.ID+incarnationMark+b.Incarnation)
	})
	return nodes
}

// Identify returns the incarnation of the node that responds at the peer address of n.
func (p *Port) Identify(ctx context.Context, n PendingNode) (incarnation string, err error) {
	response, err := p.handshakeAt(ctx, p.overridden(n.ID, n.PeerAddr), PurposeIdentify)
	return response.Incarnation, err
}

// ServerID returns the raft ID for a node name and incarnation.
func (p *Port) ServerID(name, incarnation string) string {
	return p.membership().ServerID(name, incarnation)
}

// SetConfiguration calls [Port.SetMembership] with the committed configuration of the entry at
// index.
func (p *Port) SetConfiguration(index uint64, configuration raft.Configuration) error {
	return p.SetMembership(p.membership().Next(index, configuration))
}
