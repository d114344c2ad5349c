package node

import (
	"context"
	"sync"

	"github.com/leasenode/leasenode/api"
	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/consensus/peer"
	"github.com/leasenode/leasenode/raftnet"
)

// The API servers reach raft and the state machine through two interfaces, so that they depend on neither. The
// adapters in this file embed the real types, and add or convert the methods that differ.
//
// Raft identifies a member as NAME@INCARNATION, where the second part identifies its data directory. The API shows
// only the name, which peer.NodeName extracts.

// consensus adapts [raftnet.Node] to [api.Consensus].
type consensus struct {
	*raftnet.Node
	clusterID string
	port      *peer.Port // knows what other nodes have reported, such as their addresses
	apiAddrs  *sync.Map  // see [Node]
}

var _ api.Consensus = consensus{}

// Leader implements [api.Consensus].
func (c consensus) Leader() api.Leader {
	id := c.Node.Leader()
	if id == "" {
		return api.Leader{}
	}
	return api.Leader{ID: peer.NodeName(id), APIAddr: c.port.APIAddr(id)}
}

// ClusterID implements [api.Consensus].
func (c consensus) ClusterID() string { return c.clusterID }

// Members implements [api.Consensus].
func (c consensus) Members() []api.Member {
	var members []api.Member
	for _, m := range c.Node.Members() {
		role := api.RoleVoter
		if !m.Voter {
			role = api.RoleLearner
		}
		answer, _ := c.apiAddrs.Load(peer.NodeName(m.ID))
		apiAddr, _ := answer.(string)
		members = append(members, api.Member{
			ID:             peer.NodeName(m.ID),
			PeerAddr:       m.Addr,
			AdvertisedAddr: c.port.AdvertisedAddr(m.ID),
			APIAddr:        apiAddr,
			Role:           role,
		})
	}
	return members
}

// Pending implements [api.Consensus].
func (c consensus) Pending() []api.PendingNode {
	var nodes []api.PendingNode
	for _, p := range c.port.Pending() {
		nodes = append(nodes, api.PendingNode{ID: p.ID, PeerAddr: p.PeerAddr, APIAddr: p.APIAddr})
	}
	return nodes
}

// MissingPeers implements [api.Consensus].
func (c consensus) MissingPeers() []string { return c.port.MissingPeers() }

// Mismatches implements [api.Consensus].
func (c consensus) Mismatches() []string { return c.port.Mismatches() }

// ChangeSettings implements [api.Consensus].
func (c consensus) ChangeSettings(ctx context.Context, changes map[string]uint64) (map[string]uint64, error) {
	settings, err := c.Node.ChangeSettings(ctx, changes)
	if err != nil {
		return nil, err
	}
	return settings.ByName(), nil
}

// state adapts [fsm.FSM] to [api.State].
type state struct{ *fsm.FSM }

var _ api.State = state{}

// Settings implements [api.State].
func (s state) Settings() map[string]uint64 {
	settings, _ := s.FSM.Settings()
	return settings.ByName()
}

// MaxKeys implements [api.State].
func (s state) MaxKeys() uint64 {
	settings, _ := s.FSM.Settings()
	return settings.MaxKeys
}

// EventLog implements [api.State].
func (s state) EventLog() api.EventLog { return s.FSM.EventLog() }
