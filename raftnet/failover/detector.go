package failover

import (
	"context"
	"errors"
	"io"
	"slices"
	"syscall"
	"time"

	"github.com/leasenode/leasenode/raftnet/peer"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// Node is the part of this node's raft that the detector needs. All methods are safe for
// concurrent use.
type Node interface {
	State() raft.RaftState
	Term() uint64
	CommitIndex() uint64
	// Leader returns the id of the leader that raft knows, "" if it knows none.
	Leader() string
	// Voters returns the voters of the latest configuration, committed or not.
	Voters() []raft.ServerID
	// LastEntry returns the term and the index of the last entry in the log.
	LastEntry() (term, index uint64)
	// Observed returns what the requests from other nodes have shown.
	Observed() Observed
	// InjectTimeoutNow makes raft start an election at once, without a pre-vote. It calls
	// forbidden when raft has processed all earlier requests. If that returns a reason, there
	// is no election. InjectTimeoutNow returns "" if raft has received the request, or else the
	// reason why not.
	InjectTimeoutNow(forbidden func() string) string
}

// Observed is what the requests from other nodes have shown.
type Observed struct {
	// Leader is the leader of the latest term in which a leader has sent a request.
	Leader LeaderOfTerm
	// ConfigurationIndex is the index of the latest entry that changes the members.
	ConfigurationIndex uint64
}

// LeaderOfTerm is a node that is, or was, the leader of a term.
type LeaderOfTerm struct {
	ID   string
	Term uint64
}

// Peers has the state of the connections with other nodes, and sends queries to them. [peer.Port]
// implements it, and a simulation has its own. All methods are safe for concurrent use.
type Peers interface {
	// Connected reports whether node id, in its latest start, has a raft connection to
	// this node.
	Connected(id string) bool
	// Lost gets a signal, never more than one pending, when a node's last raft connection to
	// this node has closed.
	Lost() <-chan struct{}
	// Query sends a query to node id. If its process has ended, the error is ECONNREFUSED.
	Query(ctx context.Context, id string, q peer.LeaderQuery) (peer.LeaderReport, error)
	// HandleQueries sets the handler of queries from other nodes. f has to return soon after
	// ctx has ended. Without a handler, this node answers that it is not the leader and that
	// it does not know the state of others.
	HandleQueries(f func(ctx context.Context, q peer.LeaderQuery) peer.LeaderReport)
}

var _ Peers = (*peer.Port)(nil)

// Config has the dependencies of a [Detector].
type Config struct {
	// ID is this node's raft id.
	ID    string
	Node  Node
	Peers Peers
	// Abstain reports whether this node must not stand for election now. It must not block.
	Abstain func() bool
	// SlowWrite returns how long a slow write of this node's log takes.
	SlowWrite func() time.Duration
	// Heartbeat bounds the wait for the result of an election in which this node stands.
	Heartbeat time.Duration
	// Count, if not nil, is called with each result.
	Count  func(ProbeResult)
	Logger hclog.Logger
}

// Detector makes this node stand for election as soon as the leader's process has ended, instead
// of after raft's election timeout. When a process ends, its connections close and its port
// refuses new ones. A slow network, or a busy or stopped process, causes neither.
type Detector struct {
	cfg Config
	// suspectSoon gets a signal when this node has answered a query, and found the leader gone.
	suspectSoon chan struct{}

	// stoodAt is when this node last stood for election. Only Run writes it.
	stoodAt time.Time
}

const (
	// A leader is suspected after minRefusals refused connections, refusalGap apart: a process
	// that is starting refuses them too, for a moment. After a reset the dial is repeated, up to
	// maxResets times.
	minRefusals = 2
	refusalGap  = 2 * time.Millisecond
	maxResets   = 10
	// queryTimeout bounds a query. It exceeds probeTimeout, because the other node probes the
	// leader before it answers. queryGrace is how long to wait for the other answers once a
	// majority agrees.
	queryTimeout = 150 * time.Millisecond
	probeTimeout = 100 * time.Millisecond
	queryGrace   = 20 * time.Millisecond
	// Other nodes may notice the failure a little later, so the polls are repeated every
	// pollInterval for up to pollTimeout.
	pollInterval = 5 * time.Millisecond
	pollTimeout  = 100 * time.Millisecond
	// suspectAgain is the time until the next probe of a leader that is not connected, but was
	// not found gone.
	suspectAgain = 500 * time.Millisecond
	// standInterval is the shortest time between two elections in which this node stands.
	standInterval = 500 * time.Millisecond
	// A candidate of rank n waits n times rankWait, or n times rankWrites slow writes if that is
	// longer: an election takes several consecutive writes.
	rankWait   = 100 * time.Millisecond
	rankWrites = 10
	// resultPoll is how often the result of an election is checked.
	resultPoll = 2 * time.Millisecond
)

// New returns a detector that answers the queries of peers. Call Run to start it.
func New(cfg Config) *Detector {
	d := &Detector{cfg: cfg, suspectSoon: make(chan struct{}, 1)}
	cfg.Peers.HandleQueries(d.report)
	return d
}

// Run watches the leader until ctx ends.
func (d *Detector) Run(ctx context.Context) {
	var again <-chan time.Time
	for {
		select {
		case <-ctx.Done():
			d.cfg.Peers.HandleQueries(nil)
			return
		case <-d.cfg.Peers.Lost():
		case <-d.suspectSoon:
		case <-again:
		}
		again = nil
		if d.suspect(ctx) == tryAgain {
			again = time.After(suspectAgain)
		}
	}
}

// nextStep is what Run does after a suspicion.
type nextStep uint8

const (
	finished nextStep = iota // wait for the next signal
	tryAgain                 // suspect the leader again after suspectAgain
)

// suspect finds out whether the leader is gone. If so, it waits for better candidates to be
// elected, and then stands for election.
func (d *Detector) suspect(ctx context.Context) nextStep {
	s := d.cfg.Node.Observed().Leader
	if d.forbidden(s) != "" {
		return finished
	}
	switch d.probe(ctx, s) {
	case peer.Alive:
		d.record(s, ResultAlive, "")
		return tryAgain
	case peer.Gone:
	default:
		d.record(s, ResultUnclear, "")
		return tryAgain
	}
	d.record(s, ResultSuspected, "")
	for waited := false; ; waited = true {
		rank, agreed := d.pollPeers(ctx, s)
		if !agreed {
			d.record(s, ResultDenied, "")
			return tryAgain
		}
		if rank == 0 || waited {
			return d.stand(ctx, s)
		}
		sleepFor(ctx, time.Duration(rank)*max(rankWait, rankWrites*d.cfg.SlowWrite()))
		if reason := d.forbidden(s); reason != "" {
			d.record(s, ResultStoodDown, reason)
			return finished
		}
	}
}

// stand starts an election, and waits for its result.
func (d *Detector) stand(ctx context.Context, s LeaderOfTerm) nextStep {
	if reason := d.cfg.Node.InjectTimeoutNow(func() string { return d.forbidden(s) }); reason != "" {
		d.record(s, ResultStoodDown, reason)
		return tryAgain
	}
	d.stoodAt = time.Now()
	deadline := time.Now().Add(d.cfg.Heartbeat)
	for ctx.Err() == nil && time.Now().Before(deadline) {
		if d.cfg.Node.State() == raft.Leader {
			d.record(s, ResultWon, "")
			return finished
		}
		if d.cfg.Node.Observed().Leader.Term > s.Term {
			break
		}
		sleepFor(ctx, resultPoll)
	}
	d.record(s, ResultLost, "")
	return finished
}

// forbidden returns the reason why this node must not stand for election to replace s, "" if it
// can. [Node.InjectTimeoutNow] calls it again right before raft gets the request. A node stands
// at most once in a term, since the election begins a new one.
func (d *Detector) forbidden(s LeaderOfTerm) string {
	n, observed := d.cfg.Node, d.cfg.Node.Observed()
	switch {
	case s.ID == "" || observed.Leader != s || n.Term() != s.Term || n.Leader() != s.ID:
		return "it is no longer the leader, or this node has voted in a newer term"
	case n.State() != raft.Follower:
		return "this node is not a follower"
	case !d.votes():
		return "this node has no vote"
	case n.CommitIndex() < observed.ConfigurationIndex:
		return "the members are being changed"
	case d.cfg.Peers.Connected(s.ID):
		return "it is connected again"
	case !d.stoodAt.IsZero() && time.Since(d.stoodAt) < standInterval:
		return "this node has just stood for election"
	case d.cfg.Abstain():
		return "this node cannot write its log now"
	default:
		return ""
	}
}

// probe dials s. The leader is gone if it refuses connections repeatedly, or if a process answers
// that is not the leader.
func (d *Detector) probe(ctx context.Context, s LeaderOfTerm) peer.Liveness {
	refused, broken := 0, 0
	for refused < minRefusals && broken < maxResets {
		if refused+broken > 0 {
			sleepFor(ctx, refusalGap)
		}
		report, err := d.query(ctx, s.ID, s, probeTimeout)
		switch {
		case err == nil:
			return report.Liveness
		case errors.Is(err, syscall.ECONNREFUSED):
			refused++
		case errors.Is(err, io.EOF), errors.Is(err, syscall.EPIPE), errors.Is(err, syscall.ECONNRESET):
			refused = 0
			broken++
		default:
			return peer.Unclear
		}
	}
	if refused == minRefusals {
		return peer.Gone
	}
	return peer.Unclear
}

func (d *Detector) query(ctx context.Context, id string, s LeaderOfTerm, timeout time.Duration) (peer.LeaderReport, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return d.cfg.Peers.Query(ctx, id, peer.LeaderQuery{Leader: s.ID, Term: s.Term})
}

// votes reports whether this node has a vote in the latest configuration.
func (d *Detector) votes() bool {
	return slices.Contains(d.cfg.Node.Voters(), raft.ServerID(d.cfg.ID))
}

func sleepFor(ctx context.Context, d time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
}
