package api

import (
	"bytes"
	"context"
	"encoding/hex"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/rpc/peerpb"
	"github.com/leasenode/leasenode/lease"
)

// This file serves the status of the cluster. The node that a client asks ([clusterServer.Status]) queries
// every other member ([peerServer.State]), and combines the responses. A member that does not respond has a nil
// state, whose getters return zero values.

// entryVersionSetting is the name of the setting with the version of log entries.
const entryVersionSetting = "entry-version"

// peerServer implements PeerService, through which nodes query each other's status. They also
// exchange digests, which are hashes of the state at a log index, to detect a state that has
// diverged.
type peerServer struct {
	peerpb.UnimplementedPeerServiceServer
	node Config
}

// State implements peerpb.PeerServiceServer. It returns this node's status, and compares the caller's digests
// with its own. With Confirm, it fails unless a quorum confirms that this node is the leader.
func (s *peerServer) State(ctx context.Context, request *peerpb.StateRequest) (*peerpb.StateResponse, error) {
	if request.GetConfirm() {
		if err := s.node.Backend().ConfirmLeadership(ctx); err != nil {
			return nil, fmt.Errorf("state: %w", err)
		}
	}
	own := s.node.status()
	if index, differs := firstDifference(own.GetDigests(), request.GetDigests()); differs && s.node.OnMismatch != nil {
		s.node.OnMismatch(request.GetId(), index)
	}
	return own, nil
}

// firstDifference returns the lowest log index at which both have a digest and the digests
// differ, and false if there is none.
func firstDifference(own, theirs []*peerpb.Digest) (index uint64, differs bool) {
	sums := map[uint64][]byte{}
	for _, d := range own {
		sums[d.GetIndex()] = d.GetSum()
	}
	for _, d := range theirs {
		if sum, ok := sums[d.GetIndex()]; ok && !bytes.Equal(sum, d.GetSum()) {
			return d.GetIndex(), true
		}
	}
	return 0, false
}

// status returns the status of this node.
func (n Config) status() *peerpb.StateResponse {
	// A node that is not in the configuration yet describes itself as a voter.
	own := Member{ID: n.ID, Role: RoleVoter}
	members := n.Backend().Members()
	if i := slices.IndexFunc(members, func(m Member) bool { return m.ID == n.ID }); i >= 0 {
		own = members[i]
	}

	condition := n.condition()
	state := &peerpb.StateResponse{
		Id:           n.ID,
		ApiAddr:      n.APIAddr,
		Role:         string(n.roleOf(own)),
		Healthy:      n.Serving() && !n.isStalled(),
		Term:         n.Backend().Term(),
		AppliedIndex: n.Backend().AppliedIndex(),
		Version:      n.Version,
		Priority:     uint32(n.Priority),

		Problem:         condition.Problem,
		Unauthenticated: n.Unauthenticated,
		WriteLatencyMs:  condition.WriteLatency.Milliseconds(),
		RoundTripMs:     map[string]int64{},
	}

	for id, d := range condition.RoundTrips {
		state.RoundTripMs[id] = d.Milliseconds()
	}
	if n.Access != nil {
		state.Policy = n.Access.Policy().Hash()
	}

	for _, d := range n.Backend().Digests() {
		state.Digests = append(state.Digests, &peerpb.Digest{Index: d.Index, Sum: d.Sum[:]})
	}
	return state
}

// clusterServer implements ClusterService: status, membership, settings, backup and restore.
type clusterServer struct {
	leasepb.UnimplementedClusterServiceServer
	node       Config
	mode       forwardMode
	authorizer *authorizer // nil without a policy
}

// Status implements leasepb.ClusterServiceServer. Roles are this node's view, so there is at most
// one leader. A member is unhealthy if it times out, responds with another ID, reports a problem or
// is lagging. A request for addresses only asks no other node if all have just reported theirs.
func (s *clusterServer) Status(ctx context.Context, request *leasepb.StatusRequest) (*leasepb.StatusResponse, error) {
	members := s.node.Backend().Members()
	if len(members) == 0 { // not a member yet; the client should try another node
		return nil, fmt.Errorf("status: %w: %w", s.node.noLeaderReason(), lease.ErrUnavailable)
	}
	lacksAddress := func(m Member) bool { return m.APIAddr == "" }
	if request.GetAddressesOnly() && !slices.ContainsFunc(members, lacksAddress) {
		return addressesOf(members), nil
	}

	states := s.node.CollectStatus(ctx, members)
	now, _ := s.node.Backend().Clock()
	// The order of these two reads matters. The cluster's first log entry sets MaxKeys, and also says whether
	// the cluster awaits a restore. If Restoring were read first, that entry could be applied in between, and
	// the response would show an initialized cluster that is not restoring.
	maxKeys := s.node.Backend().MaxKeys()
	holdOff, restoring := s.node.Backend().Restoring()
	condition := s.node.condition()
	response := &leasepb.StatusResponse{
		ClusterId:    s.node.Backend().ClusterID(),
		Leader:       s.node.Backend().Leader().ID,
		Term:         s.node.Backend().Term(),
		NowMs:        float64(now.Millis()),
		MissingPeers: s.node.Backend().MissingPeers(),
		Mismatches:   s.node.Backend().Mismatches(),
		Keys:         float64(s.node.Backend().Keys()),
		MaxKeys:      float64(maxKeys),
		Sessions:     float64(s.node.Backend().LiveSessions()),

		EntryVersion: s.node.Backend().Settings()[entryVersionSetting],
		TestClock:    s.node.TestClock,
		Restoring:    restoring,
		HoldOffMs:    millisRoundedUp(holdOff), // rounded up, because 0 means that the restore is unfinished

		CommitLatencyMs: millisRoundedUp(condition.CommitLatency),
		SafeTtlMs:       float64(condition.safeTTL().Milliseconds()),
		Slow:            describeSlow(states),
	}

	current := upToDate(states)
	for i, m := range members {
		response.Members = append(response.Members, &leasepb.Member{
			Id:           m.ID,
			PeerAddr:     m.PeerAddr,
			ApiAddr:      states[i].GetApiAddr(),
			Role:         string(s.node.roleOf(m)),
			Healthy:      current[i] != nil && states[i].GetProblem() == "",
			Problem:      describeProblem(m, states[i]),
			AppliedIndex: states[i].GetAppliedIndex(),
			Policy:       states[i].GetPolicy(),
			Version:      states[i].GetVersion(),
			Priority:     states[i].GetPriority(),

			Unauthenticated: states[i].GetUnauthenticated(),
		})
	}

	response.DigestIndex, response.Digests = commonDigests(current)
	for _, p := range s.node.Backend().Pending() {
		response.Pending = append(response.Pending, &leasepb.PendingNode{
			Id:       p.ID,
			PeerAddr: p.PeerAddr,
			ApiAddr:  p.APIAddr,
		})
	}
	return response, nil
}

func addressesOf(members []Member) *leasepb.StatusResponse {
	response := &leasepb.StatusResponse{}
	for _, m := range members {
		response.Members = append(response.Members, &leasepb.Member{Id: m.ID, ApiAddr: m.APIAddr})
	}
	return response
}

func millisRoundedUp(d time.Duration) float64 {
	return float64((d + time.Millisecond - 1).Milliseconds())
}

// describeProblem returns the problem that m reports. If m runs at a new address that the configuration does
// not have yet, it mentions that too, although such a member still counts as healthy.
func describeProblem(m Member, state *peerpb.StateResponse) string {
	if m.AdvertisedAddr == "" || m.AdvertisedAddr == m.PeerAddr {
		return state.GetProblem()
	}
	moved := fmt.Sprintf("moved: its new peer address %s is not recorded yet", m.AdvertisedAddr)
	if state.GetProblem() == "" {
		return moved
	}
	return state.GetProblem() + "; " + moved
}

// CollectStatus returns the status of each member, in order, with nil for those that do not respond in time.
// Each query carries this node's digests, so that the member can compare them with its own. They are the same
// digests as in this node's element of the result.
func (n Config) CollectStatus(ctx context.Context, members []Member) []*peerpb.StateResponse {
	ctx, cancel := context.WithTimeout(ctx, n.condition().peerTimeout())
	defer cancel()
	own := n.status()
	request := &peerpb.StateRequest{Id: n.ID, Digests: own.GetDigests()}
	states := make([]*peerpb.StateResponse, len(members))
	var wg sync.WaitGroup
	for i, m := range members {
		if m.ID == n.ID {
			states[i] = own
			continue
		}
		wg.Go(func() { states[i] = n.peerStatus(ctx, m.ID, request) })
	}
	wg.Wait()
	return states
}

// peerStatus returns the status of a node, or nil if it does not respond.
func (n Config) peerStatus(ctx context.Context, id string, request *peerpb.StateRequest) *peerpb.StateResponse {
	conn, err := n.Peers.Conn(id)
	if err != nil {
		return nil
	}
	state, err := peerpb.NewPeerServiceClient(conn).State(ctx, request)
	if err != nil || state.GetId() != id {
		return nil
	}
	return state
}

// upToDate returns a copy of states with nil for members that are stalled, lagging or leaderless. The digests
// of the rest can be compared. A member with another problem stays in, because its problem may be that its
// state has diverged, which its digest then shows.
func upToDate(states []*peerpb.StateResponse) []*peerpb.StateResponse {
	var furthest uint64 // the highest applied index, which is committed
	for _, state := range states {
		furthest = max(furthest, state.GetAppliedIndex())
	}
	current := make([]*peerpb.StateResponse, len(states))
	for i, state := range states {
		if state.GetHealthy() && !protocol.Lagging(state.GetAppliedIndex(), furthest) {
			current[i] = state
		}
	}
	return current
}

// commonDigests returns the highest index at which all non-nil states have a digest, and those
// digests in hex. It returns 0 and nil if there is none.
func commonDigests(states []*peerpb.StateResponse) (uint64, map[string]string) {
	members := 0
	sumsByIndex := map[uint64]map[string]string{} // digests by log index and member ID
	for _, state := range states {
		if state == nil {
			continue
		}
		members++
		for _, d := range state.GetDigests() {
			if sumsByIndex[d.GetIndex()] == nil {
				sumsByIndex[d.GetIndex()] = map[string]string{}
			}
			sumsByIndex[d.GetIndex()][state.GetId()] = hex.EncodeToString(d.GetSum())
		}
	}

	var highest uint64
	for index, sums := range sumsByIndex {
		if len(sums) == members && index > highest {
			highest = index
		}
	}
	return highest, sumsByIndex[highest]
}
