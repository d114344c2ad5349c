package raftcompat

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// Transport is the set of transport interfaces that the wrappers require and preserve.
type Transport interface {
	raft.Transport
	raft.WithPreVote
	raft.WithClose
	// SetTermFunc lets the transport cancel requests whose term has ended. term returns the current
	// term, or 0 once the node is stopping.
	SetTermFunc(term func() uint64)
	// CancelRequests makes all outgoing requests fail from now on. It does not block.
	CancelRequests()
}

// Config holds the dependencies of a [Node]. All fields are required. The callbacks may run before
// [New] returns.
type Config struct {
	Raft      *raft.Config
	FSM       raft.BatchingFSM
	Logs      LogStore
	Stable    raft.StableStore
	Snapshots raft.SnapshotStore
	Transport Transport
	Limits    Limits
	Logger    hclog.Logger
	// Abstain reports whether the node must not campaign.
	Abstain func() bool
	// Recovered reports whether a peer has been seen working since replication to it failed.
	Recovered func(id raft.ServerID, failedAt time.Time) bool
	// OnFailure is called if a received snapshot is stored but cannot be restored. The node must then
	// be restarted. It must not block.
	OnFailure func(error)
}

// Limits are the size limits that raft lacks.
type Limits struct {
	// AppendBytes limits one AppendEntries request, unless a single entry is larger.
	AppendBytes uint64
	// CacheEntries and CacheBytes limit the log cache.
	CacheEntries int
	CacheBytes   uint64
}

// Node is a raft instance with all wrappers installed. It is safe for concurrent use.
//
// LastIndex, CommitIndex and AppliedIndex can include entries that a leader is still writing, and that a
// crash would lose. Only the state machine's index shows that an entry is committed.
type Node struct {
	*raft.Raft
	// These expose what raft does not: the followers' responses, the size of the log, and the committed
	// members.
	Acks      *AckTracker
	Log       *BoundedLog
	Committed *CommittedConfiguration

	cfg       Config
	ctx       context.Context
	filter    *rpcFilter
	notifier  *commitNotifier
	stores    *overlappedStores
	snapshots *snapshotStore
	// snapshotting is a semaphore that is held while a snapshot is taken or received.
	snapshotting chan struct{}
	// download is the data of the latest incoming snapshot.
	download atomic.Pointer[interruptibleReader]
	// started is closed once Raft is set. raft's goroutines start before that.
	started chan struct{}
	// delivered is the index of the last entry that raft has passed to the state machine.
	delivered atomic.Uint64
	// leaderContact is when a leader's request last arrived, or nil if none has.
	leaderContact atomic.Pointer[time.Time]
}

// New starts raft. To stop it, cancel ctx, wait for pending futures, and call Close, which closes the
// transport. New also closes the transport if it fails.
func New(ctx context.Context, cfg Config) (*Node, error) {
	n := &Node{
		cfg:          cfg,
		ctx:          ctx,
		Committed:    newCommittedConfiguration(),
		snapshotting: make(chan struct{}, 1),
		started:      make(chan struct{}),
	}
	log, err := n.wrapStores()
	if err != nil {
		return nil, errors.Join(fmt.Errorf("read the log: %w", err), cfg.Transport.Close())
	}

	cfg.Transport.SetTermFunc(n.activeTerm)
	transport := n.wrapTransport(log)
	// durableFSM comes first, so that no notice includes an entry that is still being written.
	machine := &durableFSM{
		BatchingFSM: notifyingFSM{configurationFSM{cfg.FSM, n.Committed, &n.delivered}, n.notifier},
		stores:      n.stores,
	}
	n.Raft, err = raft.NewRaft(cfg.Raft, machine, notifyingLog{log, n.notifier}, n.stores, n.snapshots, transport)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("start raft: %w", err), transport.Close())
	}

	close(n.started)
	n.notifier.start()
	n.filter.start(n.rewriteRequest, n.receiveSnapshot)
	return n, nil
}

// wrapStores wraps the configured stores, and returns the outermost layer of the log, which raft uses.
func (n *Node) wrapStores() (*configurationLog, error) {
	n.stores = &overlappedStores{LogStore: n.cfg.Logs, StableStore: n.cfg.Stable, isLeader: n.isLeader}
	bounded, err := newBoundedLog(n.stores, n.cfg.Limits)
	if err != nil {
		return nil, err
	}
	n.Log = bounded
	n.snapshots = &snapshotStore{SnapshotStore: n.cfg.Snapshots, log: bounded, committed: n.Committed}
	return &configurationLog{BoundedLog: bounded}, nil
}

// wrapTransport wraps the configured transport, and returns the layer that raft uses. The layers are listed from the
// network up to raft, so an outgoing request passes through them from the last to the first.
func (n *Node) wrapTransport(log *configurationLog) Transport {
	var t Transport = newBackoffLimiter(n) // keeps raft's retry delay short after a peer's outage
	t = termGuard{t, n}                    // stops the requests of a term that has ended

	// appendLimiter shortens large requests. It must run before AckTracker, which should count only the entries that are
	// really sent.
	n.Acks = newAckTracker(t)
	t = &appendLimiter{Transport: n.Acks, maxBytes: n.cfg.Limits.AppendBytes}

	// commitLimiter can lower a request's commit index. It must run before commitNotifier, which drops the requests that
	// tell a follower nothing new, and so needs the index that is really sent.
	repeatAfter := n.cfg.Raft.ElectionTimeout / repeatsPerTimeout
	n.notifier = newCommitNotifier(t, termGuard{n.cfg.Transport, n}, repeatAfter)
	t = n.notifier
	t = commitLimiter{t, n.stores}

	t = voteRequester{t, n.cfg.Abstain} // retries vote requests, or drops them while the node abstains
	t = noFastPaths{t}                  // disables two unsafe optimizations
	n.filter = newRPCFilter(t)          // intercepts incoming requests

	// addressGuard avoids a data race in raft when a member's address changes. It must be the last to see a response
	// before raft does.
	return addressGuard{n.filter, log}
}

// Close shuts raft down, and returns when the stores are no longer in use.
func (n *Node) Close() error {
	defer n.stores.writers.Wait()
	shutdown := n.Shutdown()
	// raft waits for its outgoing requests before it closes the transport, so a frozen peer would delay the shutdown
	// (RW30 in docs/internals/raft-workarounds.md).
	n.cfg.Transport.CancelRequests()
	n.notifier.stop()
	return shutdown.Error()
}

func (n *Node) isLeader() bool {
	<-n.started
	return n.State() == raft.Leader
}

// termStopping tells the transport to cancel its requests, whatever their term.
const termStopping = 0

// activeTerm returns the current term, or termStopping once the node is stopping.
func (n *Node) activeTerm() uint64 {
	<-n.started
	if n.ctx.Err() != nil {
		return termStopping
	}
	return n.CurrentTerm()
}

// PingMainLoop returns once raft's main loop has processed a no-op request, or the node is stopping.
func (n *Node) PingMainLoop() { n.filter.drain(n.ctx) }

// servers returns the latest configuration, committed or not.
func (n *Node) servers() []raft.Server { return n.GetConfiguration().Configuration().Servers }
