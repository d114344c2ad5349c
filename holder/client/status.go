package client

import (
	"context"
	"fmt"
	"time"

	"google.golang.org/grpc"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// Status describes a cluster as one node sees it.
type Status struct {
	ClusterID string
	// Leader is the leader's ID, or "" if the node knows of none.
	Leader  string
	Term    uint64
	Members []Member
	// DigestIndex is the highest log index at which the state digest of every healthy member is
	// known, or 0. Digests maps member IDs to those digests, in hex. If they are not equal, the
	// members have diverged.
	DigestIndex uint64
	Digests     map[string]string
	// Now is the cluster clock in the node's state, in whole milliseconds. It lags if the node
	// does.
	Now lease.Instant
	// MissingPeers lists the nodes that bootstrap is still waiting for.
	MissingPeers []string
	// Mismatches describes configuration differences between this node and its peers that block
	// bootstrap.
	Mismatches []string
	// Keys is the number of keys that have a record. MaxKeys is the limit, or 0 if not yet known.
	Keys, MaxKeys uint64
	// Sessions is the number of unexpired sessions.
	Sessions uint64
	// EntryVersion is the log entry version that the cluster writes, or 0 if not yet known. A
	// binary that does not support it cannot join.
	EntryVersion uint64
	// TestClock reports that the cluster clock is advanced manually, as with "leasenode dev
	// --test-clock". Leases in such a cluster guarantee nothing.
	TestClock bool
	// Restoring says that acquires are rejected because of a restore from a backup. HoldOff is
	// the time left, or 0 while the restore is unfinished.
	Restoring bool
	HoldOff   time.Duration
	// CommitLatency is the leader's typical recent time from proposing an entry to applying it.
	// SafeTTL is the shortest TTL that a holder keeps at that latency; add 2.5 times the holder's
	// round trip to the cluster. Both are 0 if unknown.
	CommitLatency, SafeTTL time.Duration
	// Slow has human-readable descriptions of slow disks and links.
	Slow []string
	// Pending lists the nodes waiting to join. Only ID, PeerAddr and APIAddr are set.
	Pending []Member
}

// Member is one node of a cluster.
type Member struct {
	ID       string
	PeerAddr string
	// APIAddr is empty if the member is unreachable.
	APIAddr string
	// Role is leader, follower or learner.
	Role string
	// Healthy reports that the member responded, can serve requests and is not lagging.
	Healthy bool
	// Problem is a human-readable fault, such as a full disk or an unrecorded address change.
	Problem string
	// AppliedIndex is the last log entry that the member has applied.
	AppliedIndex uint64
	// Policy is a fingerprint of the member's access policy, or empty if it has none.
	Policy string
	// Unauthenticated lists the ports at which the member accepts unauthenticated connections on
	// a non-loopback address: "api", "peer" or "metrics".
	Unauthenticated []string
	// Version is the version of the member's binary, or empty if it is unreachable.
	Version string
	// Priority is from 0 to 100: a leader hands over to a healthy voter with a higher one. It is 0 if the member is
	// unreachable.
	Priority int
}

// Lagging reports whether m is reachable but behind the other members, as after a restart. A
// lagging member is not healthy.
func (s Status) Lagging(m Member) bool {
	var furthest uint64
	for _, other := range s.Members {
		furthest = max(furthest, other.AppliedIndex)
	}
	return m.APIAddr != "" && protocol.Lagging(m.AppliedIndex, furthest)
}

// Status returns the cluster status from the first node that responds. It tries the endpoints in
// order, then any discovered members. It does not require a leader.
func (c *Client) Status(ctx context.Context) (Status, error) {
	p, err := readAny(ctx, c.conns, fetchStatus)
	if err != nil {
		return Status{}, fmt.Errorf("status: %w", err)
	}
	status := Status{
		ClusterID:     p.GetClusterId(),
		Leader:        p.GetLeader(),
		Term:          p.GetTerm(),
		DigestIndex:   p.GetDigestIndex(),
		Digests:       p.GetDigests(),
		Now:           protocol.InstantFromMillis(int64(p.GetNowMs())),
		MissingPeers:  p.GetMissingPeers(),
		Mismatches:    p.GetMismatches(),
		Keys:          uint64(p.GetKeys()),
		MaxKeys:       uint64(p.GetMaxKeys()),
		Sessions:      uint64(p.GetSessions()),
		EntryVersion:  p.GetEntryVersion(),
		TestClock:     p.GetTestClock(),
		Slow:          p.GetSlow(),
		CommitLatency: time.Duration(p.GetCommitLatencyMs()) * time.Millisecond,
		SafeTTL:       time.Duration(p.GetSafeTtlMs()) * time.Millisecond,
		Restoring:     p.GetRestoring(),
		HoldOff:       time.Duration(p.GetHoldOffMs()) * time.Millisecond,
	}
	for _, m := range p.GetMembers() {
		status.Members = append(status.Members, Member{
			ID:              m.GetId(),
			PeerAddr:        m.GetPeerAddr(),
			APIAddr:         m.GetApiAddr(),
			Role:            m.GetRole(),
			Problem:         m.GetProblem(),
			Healthy:         m.GetHealthy(),
			AppliedIndex:    m.GetAppliedIndex(),
			Policy:          m.GetPolicy(),
			Version:         m.GetVersion(),
			Unauthenticated: m.GetUnauthenticated(),
			Priority:        int(m.GetPriority()),
		})
	}

	for _, m := range p.GetPending() {
		status.Pending = append(status.Pending, Member{
			ID:       m.GetId(),
			PeerAddr: m.GetPeerAddr(),
			APIAddr:  m.GetApiAddr(),
		})
	}
	return status, nil
}

func fetchStatus(ctx context.Context, conn grpc.ClientConnInterface) (*leasepb.StatusResponse, error) {
	return leasepb.NewClusterServiceClient(conn).Status(ctx, &leasepb.StatusRequest{})
}
