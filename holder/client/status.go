package client

import (
	"context"
	"fmt"
	"time"

	"google.golang.org/grpc"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/lease"
)

// Status describes a cluster as one node sees it.
type Status struct {
	ClusterID string
	// Leader is the leader's id, or "" if the node knows none.
	Leader  string
	Term    uint64
	Members []Member
	// DigestIndex is the highest log index at which every healthy member's digest of
	// its state is known; 0 if there is none. Digests are by member, in hex, and have to
	// be equal.
	DigestIndex uint64
	Digests     map[string]string
	// Now is the cluster clock as the node has it, in whole milliseconds: not a time of
	// day, and as far behind as the node's state is.
	Now lease.Instant
	// MissingPeers are the nodes that are still awaited while the cluster is being founded.
	MissingPeers []string
	// Mismatches says, while the cluster is being founded, in what nodes that are there were
	// told something else than the asked one: no cluster is founded with them.
	Mismatches []string
	// Keys is how many keys have a record, MaxKeys how many there may be; MaxKeys is 0
	// if the node does not know it yet.
	Keys, MaxKeys uint64
	// EntryVersion is the version of the log entries that the cluster writes; 0 if the node does
	// not know it yet. A program that does not support it cannot join.
	EntryVersion uint64
	// TestClock says that the cluster clock stands still until a test moves it, as under
	// "leasenode dev --test-clock": leases protect nothing there.
	TestClock bool
	// Restoring says that acquires are rejected because of a restore from a backup. HoldOff is
	// the time left, or 0 while the restore is unfinished.
	Restoring bool
	HoldOff   time.Duration
	// CommitLatency is the leader's typical recent time from proposing an entry to applying it.
	// SafeTTL is the shortest TTL that a holder keeps at that latency; add 2.5 times the holder's
	// round trip to the cluster. Both are 0 if unknown.
	CommitLatency, SafeTTL time.Duration
	// Slow describes the slow disks and links, for people to read.
	Slow []string
	// Pending are nodes that ask to become members. Of each, ID, PeerAddr and APIAddr are
	// known.
	Pending []Member
}

// Member is one node of a cluster.
type Member struct {
	ID       string
	PeerAddr string
	// APIAddr is empty if the member could not be asked.
	APIAddr string
	// Role is leader, follower or learner.
	Role string
	// Healthy says that the member answered, can serve, and has applied what the cluster
	// had committed.
	Healthy bool
	// Problem is the fault that the member reports, such as a full disk, for people to read.
	Problem string
	// AppliedIndex is the last log entry that the member has applied.
	AppliedIndex uint64
	// Policy identifies the text of the member's policy; empty without one.
	Policy string
	// Unauthenticated lists the ports at which the member accepts unauthenticated connections on
	// a non-loopback address: "api", "peer", "web" or "http".
	Unauthenticated []string
	// Version is the version of the member's program; empty if the member could not be asked.
	Version string
}

// Lagging reports whether a member of s has answered, and has not applied what the cluster
// had committed, as after a start: then it is not healthy.
func (s Status) Lagging(m Member) bool {
	var furthest uint64
	for _, other := range s.Members {
		furthest = max(furthest, other.AppliedIndex)
	}
	return m.APIAddr != "" && lease.Lagging(m.AppliedIndex, furthest)
}

// Status describes the cluster as the first node that answers sees it: the endpoints are asked in
// their order, and then the members that the client has learned. It needs no leader.
func (c *Client) Status(ctx context.Context) (Status, error) {
	p, err := readAny(ctx, c.conns, askStatus)
	if err != nil {
		return Status{}, fmt.Errorf("status: %w", err)
	}
	status := Status{
		ClusterID: p.GetClusterId(), Leader: p.GetLeader(), Term: p.GetTerm(),
		DigestIndex: p.GetDigestIndex(), Digests: p.GetDigests(), Now: lease.InstantFromMillis(p.GetNowMs()), MissingPeers: p.GetMissingPeers(),
		Mismatches: p.GetMismatches(), Keys: p.GetKeys(), MaxKeys: p.GetMaxKeys(), EntryVersion: p.GetEntryVersion(),
		TestClock: p.GetTestClock(), Slow: p.GetSlow(),
		CommitLatency: time.Duration(p.GetCommitLatencyMs()) * time.Millisecond, SafeTTL: time.Duration(p.GetSafeTtlMs()) * time.Millisecond,
		Restoring: p.GetRestoring(), HoldOff: time.Duration(p.GetHoldOffMs()) * time.Millisecond,
	}
	for _, m := range p.GetMembers() {
		status.Members = append(status.Members, Member{
			ID: m.GetId(), PeerAddr: m.GetPeerAddr(), APIAddr: m.GetApiAddr(), Role: m.GetRole(), Problem: m.GetProblem(),
			Healthy: m.GetHealthy(), AppliedIndex: m.GetAppliedIndex(), Policy: m.GetPolicy(), Version: m.GetVersion(),
			Unauthenticated: m.GetUnauthenticated(),
		})
	}
	for _, m := range p.GetPending() {
		status.Pending = append(status.Pending, Member{ID: m.GetId(), PeerAddr: m.GetPeerAddr(), APIAddr: m.GetApiAddr()})
	}
	return status, nil
}

func askStatus(ctx context.Context, conn grpc.ClientConnInterface) (*leasepb.StatusResponse, error) {
	return leasepb.NewClusterServiceClient(conn).Status(ctx, &leasepb.StatusRequest{})
}
