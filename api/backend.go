package api

import (
	"context"
	"io"
	"time"

	"github.com/hashicorp/go-hclog"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"github.com/leasenode/leasenode/api/internal/watch"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/internal/server/access"
	"github.com/leasenode/leasenode/internal/state/query"
	"github.com/leasenode/leasenode/lease"
)

// This file declares what the servers need from the rest of a node: Raft ([Consensus]), the applied state
// ([State]) and the connections to other nodes ([Peers]). Package node supplies them in a [Config].

// Leader is the leader of the cluster; zero if none is known. APIAddr may be empty while ID
// is known.
type Leader = wire.Leader

// Role is the role of a member.
type Role string

// The roles. A configuration has voters and learners; clients see a voter as the leader or a
// follower.
const (
	RoleVoter    Role = "voter"
	RoleLearner  Role = "learner"
	RoleLeader   Role = "leader"
	RoleFollower Role = "follower"
)

// Member is a member of the cluster's configuration.
type Member struct {
	ID       string
	PeerAddr string
	// AdvertisedAddr is the peer address at which the member runs, if known. After a member has restarted at a
	// new address, PeerAddr remains the old one until a leader has updated the configuration.
	AdvertisedAddr string
	// APIAddr is the address for clients that the member has just reported to this node, if it has.
	APIAddr string
	// Role is RoleVoter or RoleLearner.
	Role Role
}

// PendingNode is a node that has requested to join.
type PendingNode struct {
	ID       string
	PeerAddr string
	APIAddr  string
}

// Consensus is the node's interface to Raft. All methods are safe for concurrent use. Those without
// a context do not block.
type Consensus interface {
	// Propose replicates and applies valid mutations on the leader. It returns one outcome for
	// each, in order, which may be [lease.ErrOutcomeUnknown] or [lease.ErrUnavailable]. An error
	// applies to the whole call: [lease.ErrUnavailable] or [*lease.ExhaustedError] if no mutation
	// was applied, [lease.ErrOutcomeUnknown] if some may have been.
	Propose(ctx context.Context, mutations []protocol.Mutation) ([]protocol.Outcome, error)
	// Wait is Propose for an acquire that may wait for its key. A client waits with a series of such calls,
	// which are called polls. While the key is held, a poll stays in the key's wait queue for up to poll.Wait,
	// and then fails with a [*lease.HeldError] that has its position in the queue.
	Wait(ctx context.Context, poll protocol.Poll) (lease.Result, error)
	// ReleaseTo is Propose for a release that hands the key to a named owner. If that owner is not waiting, it returns
	// a [*lease.NotWaitingError] and releases nothing.
	ReleaseTo(ctx context.Context, m protocol.Mutation, to string) (lease.Result, error)
	// Waiters returns a page of a key's wait queue, or [lease.ErrUnavailable] if this node is not
	// the leader. It does not confirm leadership.
	Waiters(req lease.WaitersRequest) (lease.WaitersPage, error)
	// ConfirmLeadership verifies that this node was the leader after the call began, which makes a
	// subsequent read linearizable. Otherwise it returns [lease.ErrUnavailable].
	ConfirmLeadership(ctx context.Context) error
	// CountRequest reports a request that bypasses Raft or is rejected, so that an overload which it causes
	// is not blamed on renewals. It does not block.
	CountRequest(ctx context.Context)
	// Reading returns the current time on the cluster clock, including the time that has passed since the last
	// log entry. Only the leader knows that time, so other nodes report false.
	Reading() (lease.Instant, bool)
	// Tick expires the leases that are due, by appending a log entry with the current cluster time. That time is read
	// after the call began. It returns when this node has applied the entry.
	Tick(ctx context.Context) error
	// IsLeader reports whether this node believes it is the leader and has "opened its term": committed its first log
	// entry, before which its state may be incomplete.
	IsLeader() bool
	// Leader returns the leader as this node knows it, possibly itself.
	Leader() Leader
	// Term returns the current Raft term.
	Term() uint64
	// ClusterID returns the cluster ID.
	ClusterID() string
	// Members returns the latest configuration, or the initial members during bootstrap.
	Members() []Member
	// Pending returns the nodes that have requested to join.
	Pending() []PendingNode
	// ChangeMember applies a valid membership change on the leader, and returns when it is
	// committed. Errors: [lease.ErrUnavailable], [*lease.MemberError], [lease.ErrOutcomeUnknown].
	ChangeMember(ctx context.Context, c lease.MemberChange) error
	// ChangeSettings changes the named settings on the leader, and returns all settings. Errors:
	// those of ChangeMember, and [*lease.InvalidError].
	ChangeSettings(ctx context.Context, changes map[string]uint64) (map[string]uint64, error)
	// Restore applies one restore step on the leader. Errors: those of ChangeSettings, and
	// [*lease.RestoreError].
	Restore(ctx context.Context, step []byte) (lease.RestoreProgress, error)
	// MissingPeers returns the initial members that have not responded yet. It is empty after
	// bootstrap.
	MissingPeers() []string
	// Mismatches describes the configuration differences between initial members that prevent
	// bootstrap.
	Mismatches() []string
}

// State is this node's copy of the cluster's state, which may lag behind. All methods are safe
// for concurrent use.
type State interface {
	Get(key string) (query.View, error)
	List(q query.List) (query.ListView, error)
	History(q query.History) (query.HistoryView, error)
	// DryRun returns the outcome that a renewal, release, eviction or retirement would have, and changes nothing.
	DryRun(m protocol.Mutation) (protocol.Outcome, error)
	// Session reports false for an unknown or expired session.
	Session(id lease.SessionID) (lease.Session, bool)
	Sessions(req lease.SessionsRequest) (lease.SessionsPage, error)
	// Detached returns the keys to report in the response to a session's renewal. A key is detached when it
	// leaves its session, for example by an eviction. The session keeps a numbered list of these detachments
	// until its client acknowledges them.
	Detached(renewal lease.SessionResult) ([]string, error)
	// Unacknowledged returns how many detachments remain in that list if the client acknowledges those up to
	// the given number.
	Unacknowledged(session lease.SessionID, acknowledged uint64) uint64
	// NextAttached returns the session's smallest key for which key >= from.
	NextAttached(session lease.SessionID, from string) (key string, ok bool, err error)
	// Clock returns the cluster clock and the latest expiry of any lease so far.
	Clock() (now, latestEnd lease.Instant)
	AppliedIndex() uint64
	// RestoredFrom reports whether this cluster has replaced the cluster clusterID, by a finished restore of a
	// backup.
	RestoredFrom(clusterID string) bool
	// Keys returns the number of keys that have a record.
	Keys() uint64
	// LiveSessions returns the number of unexpired sessions.
	LiveSessions() int
	// Settings returns the cluster settings by name.
	Settings() map[string]uint64
	// MaxKeys returns the key limit, or 0 if it is not known yet.
	MaxKeys() uint64
	// Restoring reports whether acquires are rejected because of a restore. That lasts through the restore and
	// a hold-off after it, in which the old cluster's leases expire. holdOff is the time left of that, or 0
	// while the restore is unfinished.
	Restoring() (holdOff time.Duration, restoring bool)
	// Digests returns hashes of the state at recent log indexes, sorted by index.
	Digests() []query.Digest
	// EventLog returns the events of this state; nil if there is none yet.
	EventLog() EventLog
}

// EventLog has the events of applied log entries. All methods are safe for concurrent use.
type EventLog = watch.EventLog

// WatchOptions configure the watches of a node. A zero field has its default.
type WatchOptions = watch.Options

// Backend is the consensus and the state from which a node serves.
type Backend struct {
	Consensus
	State
}

// Peers reaches the other nodes over the peer port.
type Peers interface {
	// Conn returns the connection to a node, which may be down. Peers owns the connection and dials
	// it with [callstream.DialOptions]. After an error nothing was sent. Conn is safe for
	// concurrent use.
	Conn(id string) (grpc.ClientConnInterface, error)
}

// Config configures the servers of one node. Credentials, Access, Backup, Watch, Limits,
// ResponseBudget, OnMismatch, LeaderChanged, Condition, Stalled and Trace are optional.
type Config struct {
	// ID is the node ID, and APIAddr its advertised client address.
	ID      string
	APIAddr string
	// Version is the version of the binary.
	Version string
	// TestClock is set if the cluster clock advances only on request.
	TestClock bool
	// Backend returns the current backend without blocking. The backend changes once, when a
	// starting node joins its cluster.
	Backend func() Backend
	Peers   Peers
	Logger  hclog.Logger
	// Calls limits the memory for the calls of both servers.
	Calls *CallBudget
	// Credentials secure the connections of clients; nil for connections without TLS.
	Credentials credentials.TransportCredentials
	// Access authorizes clients; nil allows everything.
	Access *access.Control
	// Unauthenticated names the ports that are open to anyone on the network, for status.
	Unauthenticated []string
	// Priority is the node's priority for leadership, from 0 to 100. It is only reported.
	Priority int
	// Init creates the cluster, unless it exists.
	Init func(context.Context, lease.InitRequest) (lease.InitResult, error)
	// Backup streams a backup of this node's state to send, and returns when both have finished. It
	// returns the error of send, or a [*lease.ExhaustedError] if another backup is in progress.
	Backup func(ctx context.Context, send func(io.Reader) error) error
	// Watch configures watch timeouts and the send budget.
	Watch WatchOptions
	// Limits are the sizes of pages and of the parts of a backup.
	Limits Limits
	// ResponseBudget limits the bytes of unread responses, excluding watches and pages. Default: 64
	// MiB.
	ResponseBudget int
	// OnMismatch is called when a peer's state has diverged from this node's at a log index. It is
	// called concurrently and must not block.
	OnMismatch func(peer string, index uint64)
	// LeaderChanged receives a signal when the result of [Consensus.Leader] changes. Without it, a
	// change is noticed within 100 ms.
	LeaderChanged <-chan struct{}
	// Condition returns the node's current condition. A node with a problem is neither ready nor
	// healthy. It is called by several goroutines and must not block.
	Condition func() Condition
	// Stalled reports whether the node's problem is that it has made no progress for several seconds.
	// Such a node serves no watches. It is called for each message of a watch and must not block.
	Stalled func() bool
	// Trace, if set, is the outermost interceptor of the unary calls of both servers, and of
	// calls on call streams. It traces them.
	Trace grpc.UnaryServerInterceptor
}

// Serving reports whether this node can serve linearizable requests: it leads, or knows another
// node that does. A leader that has not opened its term cannot.
func (n Config) Serving() bool {
	if n.Backend().IsLeader() {
		return true
	}
	leader := n.Backend().Leader()
	return leader.ID != "" && leader.ID != n.ID
}

func (n Config) isStalled() bool { return n.Stalled != nil && n.Stalled() }

// roleOf returns the role of m as this node sees it.
func (n Config) roleOf(m Member) Role {
	switch {
	case m.Role == RoleLearner:
		return RoleLearner
	case m.ID == n.Backend().Leader().ID:
		return RoleLeader
	default:
		return RoleFollower
	}
}
