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
// and only the last two may block.
type Node interface {
	Status() Status
	// LastEntry returns the term and the index of the last entry in the log.
	LastEntry() (term, index uint64)
	// ProbeDisk makes one durable write. It fails if the node could not store an entry.
	ProbeDisk() error
	// Campaign starts an election for a term above after, without a pre-vote, and reports whether it did. It
	// calls allowed when raft has processed all earlier requests, and does nothing if that returns false.
	Campaign(after uint64, allowed func() bool) bool
}

// Status is the current state of this node.
type Status struct {
	State raft.RaftState
	Term  uint64
	// Leader is the ID of the leader that raft knows, or "".
	Leader string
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
	// MinSilence is the lowest threshold for a silent leader.
	MinSilence time.Duration
	// Timeout is raft's election timeout. It limits a ping, and the wait for an election.
	Timeout time.Duration
	// Count is called with each event. It must not block.
	Count  func(Event)
	Logger hclog.Logger
}

const (
	// The leader is pinged every leaderInterval, and other members every idleInterval. While there is no
	// leader, all are pinged every pingInterval.
	leaderInterval = 100 * time.Millisecond
	pingInterval   = 50 * time.Millisecond
	idleInterval   = 200 * time.Millisecond
	// The other nodes notice a failure at about the same time. So a node that has just become
	// leaderless polls them every pollInterval, for pollBurst.
	pollInterval = 2 * time.Millisecond
	pollBurst    = 60 * time.Millisecond
	// delayFactor is the weight of a measured delay in a threshold.
	delayFactor = 4
	// maxDoublings limits the backoff after elections that did not help.
	maxDoublings = 8
	// stallFactor is the ratio of the lowest threshold for a stall to Config.MinSilence.
	stallFactor = 4
	// congestionMemory is how long after a slow transfer the links are assumed to lack bandwidth.
	congestionMemory = 10 * time.Minute
)

// Detector pings the members, and campaigns when a quorum has no working leader. It is safe for
// concurrent use.
type Detector struct {
	cfg Config
	wg  sync.WaitGroup
	// changed wakes Run; campaign and probe wake actLoop.
	changed, campaign, probe chan struct{}

	mu      sync.Mutex
	links   map[string]*link
	verdict verdict
	disk    diskProbe
	// replaced counts the leaders that were suspected and replaced since one last worked. suspectedTerm
	// is the term of a suspected leader that has no successor yet, or 0.
	replaced      int
	suspectedTerm uint64
	// congested lists the latest leaders that were overdue while their data kept arriving, last at congestedAt.
	congested   []string
	congestedAt time.Time
	// electionAt is when this node last campaigned or saw a new term. elections counts the terms
	// since it last had a working leader.
	electionAt time.Time
	elections  int
	// attempts is Report.Attempts.
	attempts int
	// starting means that this node is about to become a candidate. It may first store a term as a follower.
	starting bool
	// agreedAt is when a quorum became ready to vote for this node; zero if none is.
	agreedAt time.Time
}

// New returns a detector. Call [Detector.Run] to start it.
func New(cfg Config) *Detector {
	return &Detector{
		cfg: cfg, links: map[string]*link{},
		changed: make(chan struct{}, 1), campaign: make(chan struct{}, 1), probe: make(chan struct{}, 1),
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
	for due := time.Now(); ; timer.Reset(time.Until(due)) {
		select {
		case <-ctx.Done():
			return
		case <-d.changed:
		case <-timer.C:
		}
		due = d.step(ctx, due)
	}
}

// step updates the verdict and sends the pings. It was due at the given time or later, and returns when
// it is due again.
func (d *Detector) step(ctx context.Context, due time.Time) time.Time {
	d.mu.Lock()
	status := d.cfg.Node.Status()
	now := time.Now()
	d.discountLocked(now.Sub(due))
	d.updateLinksLocked(ctx, status.Members)
	before := d.verdict
	d.updateVerdictLocked(status)
	after := d.verdict
	if d.mayCampaignLocked(status) {
		wakeup.Signal(d.campaign)
	}
	next := d.pingLocked(status, now)
	d.mu.Unlock()
	d.logChange(before, after)
	return next
}

// discountLocked accounts for time during which this process was not scheduled. It does not count
// as peer silence.
func (d *Detector) discountLocked(late time.Duration) {
	if late < pingInterval {
		return
	}
	for _, l := range d.links {
		if !l.waitingSince.IsZero() {
			l.waitingSince = l.waitingSince.Add(late)
		}
	}
}

// thresholdLocked returns the threshold of the package comment, for the given fixed time.
func (d *Detector) thresholdLocked(s Status, fixed time.Duration) time.Duration {
	return fixed<<min(max(0, d.replaced-1), maxDoublings) + delayFactor*d.quorumRoundTripLocked(s)
}

// responsiveLocked reports whether the report of l is current. It allows for a distant member, whose vote
// may be needed, and so must not be used to judge a leader.
func (d *Detector) responsiveLocked(l *link) bool {
	return l.failures < maxFailures && l.silence() < d.cfg.MinSilence+delayFactor*l.roundTrips.Median()
}

func (d *Detector) updateLinksLocked(ctx context.Context, members []raft.Server) {
	for id, l := range d.links {
		if _, member := suffrage(members, id); !member {
			l.stop()
			delete(d.links, id)
		}
	}
	for _, m := range members {
		if id := string(m.ID); id != d.cfg.ID && d.links[id] == nil {
			ctx, stop := context.WithCancel(ctx)
			l := &link{id: id, due: make(chan struct{}, 1), stop: stop}
			d.links[id] = l
			d.wg.Go(func() { d.pingLoop(ctx, l) })
		}
	}
}

// pingLocked starts the pings that are due, and returns the time of the next round.
func (d *Detector) pingLocked(s Status, now time.Time) time.Time {
	round, threshold := pingInterval, d.thresholdLocked(s, d.cfg.MinSilence)
	if d.verdict.leaderless() && now.Sub(d.verdict.leaderlessAt) < pollBurst {
		round = pollInterval
	}
	next := now.Add(round)
	slack := time.Duration(0)
	if !d.verdict.leaderless() { // aligned rounds can be slightly less than an interval apart
		next = now.Add(wakeup.Delay(now, leaderInterval))
		slack = leaderInterval / 2
	}
	for _, l := range d.links {
		if left := threshold - l.silence(); left > 0 && left < next.Sub(now) {
			next = now.Add(left)
		}
		interval := idleInterval
		switch {
		case d.verdict.leaderless() && l.failures == 0:
			interval = round
		case d.verdict.leaderless():
			interval = pingInterval
		case l.id == d.verdict.leader:
			interval = leaderInterval
		}
		if now.Sub(l.dueAt) < interval-slack {
			continue
		}
		l.dueAt = now
		if l.waitingSince.IsZero() {
			// If both ends see slow links, the ping stays slow even if the links recover meanwhile.
			l.waitingSince = now.Add(min(d.quorumRoundTripLocked(s), l.report.QuorumRoundTrip))
		}
		wakeup.Signal(l.due)
	}
	return next
}

// actLoop runs the operations that may block on raft or the disk.
func (d *Detector) actLoop(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-d.probe:
			d.probeDisk()
		case <-d.campaign:
			d.tryCampaign()
		}
	}
}

// diskProbe is the state of the calls of [Node.ProbeDisk].
type diskProbe struct {
	pending      bool
	began, ended time.Time // of the latest that succeeded
	failedAt     time.Time
}

func (d *Detector) probeDisk() {
	began := time.Now()
	err := d.cfg.Node.ProbeDisk()
	d.mu.Lock()
	defer d.mu.Unlock()
	d.disk.pending = false
	if err == nil {
		d.disk.began, d.disk.ended = began, time.Now()
		wakeup.Signal(d.changed)
	} else { // the store reports its own failure
		d.disk.failedAt = began
	}
}

func suffrage(members []raft.Server, id string) (voter, member bool) {
	for _, m := range members {
		if string(m.ID) == id {
			return m.Suffrage == raft.Voter, true
		}
	}
	return false, false
}
