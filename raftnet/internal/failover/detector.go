package failover

import (
	"context"
	"net"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/internal/base/wakeup"
)

// Node is the part of this node that the detector needs. All methods are safe for concurrent use,
// and only ProbeDisk and Campaign may block.
type Node interface {
	Status() Status
	// LastEntry returns the term and the index of the last entry in the log.
	LastEntry() (term, index uint64)
	// ProbeDisk makes one durable write. It fails if the node could not store an entry.
	ProbeDisk() error
	// Campaign starts an election for a term above afterTerm, and reports whether it did. It skips raft's trial
	// round (the pre-vote), because the pings have already shown that a quorum would vote.
	//
	// Raft may have earlier requests to process, and the election may become unnecessary meanwhile. So Campaign waits
	// for those requests, calls stillWanted, and gives up if that returns false.
	Campaign(afterTerm uint64, stillWanted func() bool) bool
}

// Status is the current state of this node.
type Status struct {
	State raft.RaftState
	Term  uint64
	// Leader is the ID of the leader that raft knows, or "".
	Leader string
	// CommitIndex is the index of the last entry that this node knows to be committed.
	CommitIndex uint64
	// Members is the latest configuration, committed or not.
	Members []raft.Server
	// Abstains means that the node must not campaign.
	Abstains bool
	// Busy means that a write to the log or of a vote is in progress, or that raft's main loop is blocked.
	Busy bool
	Progress
}

// Peers provides the authenticated connections for pings. The detector closes the listener.
type Peers interface {
	net.Listener
	// Dial connects to the listener of the member with that raft ID.
	Dial(ctx context.Context, id string) (net.Conn, error)
	// Receiving reports whether a large raft request to this node has made progress within that time.
	Receiving(within time.Duration) bool
}

// Config holds the settings and the dependencies of a [Detector].
type Config struct {
	// ID is this node's raft ID.
	ID    string
	Node  Node
	Peers Peers
	// MinSilence is the shortest time for which a leader must miss pings to be suspected.
	MinSilence time.Duration
	// Timeout is raft's election timeout. It limits a ping, and the wait for an election.
	Timeout time.Duration
	// Priority is only published, in [Report].
	Priority int
	// Count is called with each event. It must not block.
	Count  func(Event)
	Logger hclog.Logger
}

// Detector pings the members, and campaigns when a quorum has no working leader. It is safe for
// concurrent use.
//
// A leader is "silent" if it does not respond to pings, and "stalled" if it responds but makes no progress.
// When either lasts longer than a threshold, this node suspects the leader, and counts as "leaderless".
//
// [Detector.Run] repeats one step: it updates this node's verdict on the leader, checks whether to campaign,
// and schedules the next pings. Whatever can block runs elsewhere: the pings in one pingLoop for each
// member, and campaigns and disk probes in actLoop.
type Detector struct {
	cfg Config
	wg  sync.WaitGroup
	// d.changed wakes Run; campaignDue and probeDue wake actLoop.
	changed, campaignDue, probeDue chan struct{}

	mu         sync.Mutex
	links      map[string]*link // the state of the pings to each other member, by raft ID
	verdict    verdict          // whether this node has a working leader
	disk       diskProbe
	congestion congestion       // recognizes a lack of bandwidth on all links
	backoff    suspicionBackoff // gives leaders more time while elections do not help
	election   election         // the latest one, by any node
	candidacy  candidacy        // this node's own attempts to lead
}

// New returns a detector. Call [Detector.Run] to start it.
func New(cfg Config) *Detector {
	return &Detector{
		cfg:         cfg,
		links:       map[string]*link{},
		changed:     make(chan struct{}, 1),
		campaignDue: make(chan struct{}, 1),
		probeDue:    make(chan struct{}, 1),
	}
}

// Run runs the detector until ctx is done, and returns when all its goroutines have exited.
func (d *Detector) Run(ctx context.Context) {
	defer d.wg.Wait()
	defer d.cfg.Peers.Close()
	d.mu.Lock()
	d.verdict.term = d.cfg.Node.Status().Term // the term at startup is not a new election
	d.mu.Unlock()

	d.wg.Go(func() { d.acceptLoop(ctx) })
	d.wg.Go(func() { d.actLoop(ctx) })
	timer := time.NewTimer(0)
	defer timer.Stop()

	due := time.Now()
	for {
		select {
		case <-ctx.Done():
			return
		case <-d.changed:
		case <-timer.C:
		}
		due = d.step(ctx, due)
		timer.Reset(time.Until(due))
	}
}

// step updates the verdict and sends the pings. due is the time for which this step was scheduled, and the
// result is the time for the next one.
func (d *Detector) step(ctx context.Context, due time.Time) time.Time {
	d.mu.Lock()
	status := d.cfg.Node.Status()
	now := time.Now()
	d.excludePauseLocked(now.Sub(due))
	d.updateLinksLocked(ctx, status.Members)

	before := d.verdict
	d.updateVerdictLocked(status)
	after := d.verdict

	poll := d.updatePollLocked(status) // counts the members that would vote for this node
	if d.mayCampaignLocked(status, poll) {
		wakeup.Signal(d.campaignDue)
	}
	next := d.pingLocked(status, now)
	d.mu.Unlock()
	d.logChange(before, after)
	return next
}

// excludePauseLocked handles a step that runs late, because this process was paused or short of CPU. Responses may
// have arrived unread in that time, so it must not count as the silence of a peer. A link's silence is measured
// from responseDueAt, which therefore moves forward.
func (d *Detector) excludePauseLocked(late time.Duration) {
	if late < leaderlessPingInterval { // a short delay is ordinary scheduling jitter
		return
	}
	for _, l := range d.links {
		if !l.responseDueAt.IsZero() {
			l.responseDueAt = l.responseDueAt.Add(late)
		}
	}
}

// actLoop runs the operations that may block on raft or the disk.
func (d *Detector) actLoop(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-d.probeDue:
			d.probeDisk()
		case <-d.campaignDue:
			d.tryCampaign()
		}
	}
}

// suffrage reports whether the node with that raft ID is a voter, and whether it is a member at all.
func suffrage(members []raft.Server, id string) (voter, member bool) {
	for _, m := range members {
		if string(m.ID) == id {
			return m.Suffrage == raft.Voter, true
		}
	}
	return false, false
}
