package api

import (
	"context"
	"io"
	"time"

	"github.com/hashicorp/go-hclog"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/internal/server/access"
	"github.com/leasenode/leasenode/internal/server/watch"
	"github.com/leasenode/leasenode/internal/state/query"
	"github.com/leasenode/leasenode/lease"
)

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
	// Role is RoleVoter or RoleLearner.
	Role Role
}

// PendingNode is a node that asks to become a member.
type PendingNode struct {
	ID       string
	PeerAddr string
	APIAddr  string
}

// Consensus is the node's part in the cluster. All methods are safe for concurrent use. Those
// without a context do not block.
type Consensus interface {
	// Propose applies valid mutations, if this node leads. It returns an outcome for each, in
	// order, which may be [lease.ErrOutcomeUnknown] or [lease.ErrUnavailable]. Its error is for
	// the whole call: [lease.ErrUnavailable] or [*lease.ExhaustedError] if certainly none was
	// applied, [lease.ErrOutcomeUnknown] if some may have been.
	Propose(ctx context.Context, mutations []lease.Mutation) ([]lease.Outcome, error)
	// Wait applies an acquire as Propose does. While the key is held, it keeps the acquire in
	// the queue for as long as the valid poll says, and then returns a [*lease.HeldError] with
	// its position.
	Wait(ctx context.Context, poll lease.Poll) (lease.Result, error)
	// ReleaseTo applies a release as Propose does, and hands the key over to the owner to. If
	// to does not wait for the key, it returns a [*lease.NotWaitingError] and does nothing.
	ReleaseTo(ctx context.Context, m lease.Mutation, to string) (lease.Result, error)
	// Waiters returns a page of the queue for a key, or [lease.ErrUnavailable] if this node does
	// not lead. It does not prove that it does.
	Waiters(req lease.WaitersRequest) (lease.WaitersPage, error)
	// ConfirmLeadership proves that this node led after the call began, so that a read of the
	// state afterwards is linearizable. Without a proof it returns [lease.ErrUnavailable].
	ConfirmLeadership(ctx context.Context) error
	// Reading returns the leader's reading of the cluster clock. It reports false if this node
	// does not lead.
	Reading() (lease.Instant, bool)
	// Tick writes a reading, taken after the call began, to the log, and returns when it is
	// applied here.
	Tick(ctx context.Context) error
	// IsLeader reports whether this node leads and has opened its term. It does not prove it.
	IsLeader() bool
	// Leader returns the leader as this node knows it, possibly itself.
	Leader() Leader
	// Term returns the present term.
	Term() uint64
	// ClusterID returns the cluster's id.
	ClusterID() string
	// Members returns the latest configuration; while the cluster is being founded, its
	// founders.
	Members() []Member
	// Pending returns the nodes that ask to become members.
	Pending() []PendingNode
	// ChangeMember makes a change, which is valid, of the members, if this node leads, and
	// returns when it is committed. Errors: [lease.ErrUnavailable], [*lease.MemberError],
	// [lease.ErrOutcomeUnknown].
	ChangeMember(ctx context.Context, c lease.MemberChange) error
	// ChangeSettings changes settings of the state by their names, if this node leads, and
	// returns all of them. Errors: those of ChangeMember, and [*lease.InvalidError].
	ChangeSettings(ctx context.Context, changes map[string]uint64) (map[string]uint64, error)
	// Restore takes one step of a restore from a backup, if this node leads. Errors: those of
	// ChangeSettings, and [*lease.RestoreError].
	Restore(ctx context.Context, step []byte) (lease.RestoreProgress, error)
	// MissingPeers returns the founders that have not answered yet while the cluster is being
	// founded, and nothing afterwards.
	MissingPeers() []string
	// Mismatches returns, while the cluster is being founded, the settings in which other
	// founders differ from this node, so that they cannot found it together.
	Mismatches() []string
}

// State is this node's copy of the cluster's state, which may lag behind. All methods are safe
// for concurrent use.
type State interface {
	Get(key string) (query.View, error)
	List(q query.List) (query.ListView, error)
	History(q query.History) (query.HistoryView, error)
	// Clock returns the cluster clock and the latest end of any lease so far.
	Clock() (now, latestEnd lease.Instant)
	AppliedIndex() uint64
	// RestoredFrom reports whether a finished restore made this cluster a successor of that one.
	RestoredFrom(clusterID string) bool
	// Keys returns the number of keys that have a record.
	Keys() uint64
	// Settings returns the settings of the state by their names.
	Settings() map[string]uint64
	// MaxKeys returns the limit of keys; 0 while it is not known yet.
	MaxKeys() uint64
	// Restoring reports whether acquires are rejected because of a restore. holdOff is the time
	// left, or 0 while the restore is unfinished.
	Restoring() (holdOff time.Duration, restoring bool)
	// Digests returns the kept digests, in the order of their indexes.
	Digests() []query.Digest
	// EventLog returns the events of this state; nil if there is none yet.
	EventLog() EventLog
}

// EventLog has the events of applied log entries. All methods are safe for concurrent use.
type EventLog = watch.EventLog

// Backend is the consensus and the state from which a node serves.
type Backend struct {
	Consensus
	State
}

// Peers reaches the other nodes over the peer port.
type Peers interface {
	// Conn returns the connection to the node of that id, which need not be up. It belongs to
	// the Peers and is made with [callstream.DialOptions]. An error means that nothing can be
	// sent. Conn is safe for concurrent use.
	Conn(id string) (grpc.ClientConnInterface, error)
}

// Node configures the servers of one node. Credentials, Access, Backup, Watch, Limits,
// ResponseBudget, OnMismatch, LeaderChanged, Condition, Stalled and Trace are optional.
type Node struct {
	// ID is the node's name, APIAddr the address that clients are told.
	ID      string
	APIAddr string
	// Version is the version of the program.
	Version string
	// TestClock says that the cluster clock stands still until a test moves it.
	TestClock bool
	// WebAddr is where clients reach the HTTP interface; empty without one.
	WebAddr string
	// Backend returns the present backend. It is replaced once, when a starting node joins its
	// cluster. It does not block.
	Backend func() Backend
	Peers   Peers
	Logger  hclog.Logger
	// Calls limits the memory for the calls of both servers.
	Calls *CallBudget
	// Rejections has what the API port has refused. Both servers read it.
	Rejections *RejectionLog
	// Credentials secure the connections of clients; nil for connections without TLS.
	Credentials credentials.TransportCredentials
	// Access decides what clients may do; nil if all may do everything.
	Access *access.Control
	// Unauthenticated names the ports that are open to anyone on the network, for status.
	Unauthenticated []string
	// Init creates the cluster, unless it exists.
	Init func(context.Context, lease.InitRequest) (lease.InitResult, error)
	// Backup writes a backup of the state of this node, and calls send with it meanwhile. It
	// returns when both are done. Errors: that of send, and [*lease.ExhaustedError] while another
	// backup is made.
	Backup func(ctx context.Context, send func(io.Reader) error) error
	// Watch has the times of watches and the size of the send budget.
	Watch watch.Options
	// Limits are the sizes of pages and of the parts of a backup.
	Limits Limits
	// ResponseBudget is how many bytes of answers clients may leave unread, watches and pages aside.
	// Default: 64 MiB.
	ResponseBudget int
	// OnMismatch is told that the state of a peer differs from this node's at a log index. It
	// is called by several goroutines and must not block.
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
func (n Node) Serving() bool {
	if n.Backend().IsLeader() {
		return true
	}
	leader := n.Backend().Leader()
	return leader.ID != "" && leader.ID != n.ID
}

func (n Node) isStalled() bool { return n.Stalled != nil && n.Stalled() }

// roleOf returns the role of m as this node sees it.
func (n Node) roleOf(m Member) Role {
	switch {
	case m.Role == RoleLearner:
		return RoleLearner
	case m.ID == n.Backend().Leader().ID:
		return RoleLeader
	default:
		return RoleFollower
	}
}
