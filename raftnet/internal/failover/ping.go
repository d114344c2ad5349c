package failover

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"io"
	"net"
	"sync"
	"time"

	"github.com/leasenode/leasenode/internal/base/wakeup"
)

// This file exchanges the pings by which a node finds out whether its leader works, and which members would vote for a
// new one. For each other member, a pingLoop sends a ping whenever [Detector.step] asks for it, and stores the response
// in that member's [link]. acceptLoop responds to the pings of the other members.

// Report is the response to a ping, in which a node describes itself. On the wire, a ping is one byte, and a report is
// one line of JSON.
type Report struct {
	Term     uint64 `json:"term"`
	IsLeader bool   `json:"is_leader,omitempty"`
	// Campaigning means that the node has started an election, which has not had time to finish.
	Campaigning bool `json:"campaigning,omitempty"`

	// Leaderless means that the node has no working leader, and is ready to vote.
	Leaderless bool `json:"leaderless,omitempty"`
	// LastTerm and LastIndex identify the last entry of the node's log. They are set only if it is Leaderless.
	LastTerm  uint64 `json:"last_term,omitempty"`
	LastIndex uint64 `json:"last_index,omitempty"`

	// Electable means that the node is a voter, and could serve as the leader.
	Electable bool `json:"electable,omitempty"`
	// Priority says how much the operator wants the node to lead. Elections disregard it.
	Priority int `json:"priority,omitempty"`
	// NoQuorum means that too few voters respond to the node for it to win an election. Elections disregard it.
	NoQuorum bool `json:"no_quorum,omitempty"`
	// Attempts ranks the candidates: the one with the lowest count campaigns first. Otherwise a node that responds to
	// pings but cannot lead would try again and again.
	//
	// It counts the node's campaigns since a leader last worked for a whole election timeout. It is at least 1 after
	// the node has stalled as the leader.
	Attempts int `json:"attempts,omitempty"`

	// QuorumRoundTrip is how long it typically takes until a quorum has responded to the node's pings.
	QuorumRoundTrip time.Duration `json:"quorum_round_trip,omitempty"`
	Progress
}

// Progress describes how fast a node works.
type Progress struct {
	// Serving means that the node is the leader, and has committed an entry in its term.
	Serving bool `json:"serving,omitempty"`
	// WriteLatency is the typical duration of a recent log write, or that of the write in progress
	// if it is longer.
	WriteLatency time.Duration `json:"write_latency,omitempty"`
	// CommitLatency is the leader's typical recent time from proposing an entry to applying it.
	CommitLatency time.Duration `json:"commit_latency,omitempty"`
	// Stalled is how long the node has made no progress. That is the time for which raft's main loop, a log write or
	// the state machine has been busy with one operation. For a leader, it is also the time for which it has had
	// pending entries without committing any.
	Stalled time.Duration `json:"stalled,omitempty"`
	// CPUDelay is the recent peak of the time for which the leader's work has waited for a CPU.
	CPUDelay time.Duration `json:"cpu_delay,omitempty"`
}

const (
	maxReportBytes = 4 << 10
	// A member is unreachable after maxFailures consecutive connection failures, redialDelay apart.
	// A single one may be a reset by the network.
	maxFailures = 3
	redialDelay = 2 * time.Millisecond
)

// link is the state of the pings to one member. At most one ping is outstanding. Detector.mu guards
// the fields after stop.
type link struct {
	id   string
	due  chan struct{} // signals that a ping is to be sent
	stop context.CancelFunc

	// lastPingAt is when due was last signaled.
	lastPingAt time.Time
	// responseDueAt is when the response to the outstanding ping is expected, or zero if no ping is outstanding. After
	// that time, the member counts as silent.
	responseDueAt time.Time
	failures      int    // the consecutive connection failures
	roundTrips    Window // the durations of recent pings

	report Report    // the latest response
	sentAt time.Time // when the ping for that response was sent
}

// silence returns how long the response to a ping is overdue, or 0 if none is.
func (l *link) silence() time.Duration {
	if l.responseDueAt.IsZero() {
		return 0
	}
	return max(0, time.Since(l.responseDueAt))
}

// pingLoop sends the pings of l, and reconnects as needed.
func (d *Detector) pingLoop(ctx context.Context, l *link) {
	var redial <-chan time.Time // nil unless a quick retry is planned
	for {
		select {
		case <-ctx.Done():
			return
		case <-l.due:
		case <-redial:
		}

		err := d.connectAndPing(ctx, l) // returns only with an error
		d.mu.Lock()
		l.failures++
		failures := l.failures
		d.mu.Unlock()

		// Retry quickly at first. Once the member counts as unreachable, reconnect only when the next ping is due.
		redial = nil
		if failures < maxFailures {
			redial = time.After(redialDelay)
		} else if failures == maxFailures {
			d.cfg.Logger.Debug("member is unreachable", "node", l.id, "error", err)
			wakeup.Signal(d.changed)
		}
	}
}

// connectAndPing pings over one connection until that fails.
func (d *Detector) connectAndPing(ctx context.Context, l *link) error {
	dialCtx, cancel := context.WithTimeout(ctx, d.cfg.Timeout)
	conn, err := d.cfg.Peers.Dial(dialCtx, l.id)
	cancel()
	if err != nil {
		return err
	}

	ctx, fail := context.WithCancelCause(ctx)
	var reader sync.WaitGroup
	defer func() {
		fail(nil)
		_ = conn.Close()
		reader.Wait()
	}()

	// The reader also runs between pings, so it notices immediately when the member's process exits.
	reports := make(chan Report)
	reader.Go(func() {
		err := readReports(ctx, conn, reports)
		fail(err)
	})

	// Send a ping, wait for its report, and then wait until the next ping is due.
	for {
		sentAt := time.Now()
		_ = conn.SetDeadline(sentAt.Add(d.cfg.Timeout))
		if _, err := conn.Write([]byte{0}); err != nil {
			return err
		}

		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case report := <-reports:
			d.recordReport(l, report, sentAt)
		}

		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-l.due:
		}
	}
}

// readReports forwards the reports that arrive on conn until the connection ends. It never returns nil.
func readReports(ctx context.Context, conn net.Conn, reports chan<- Report) error {
	lines := bufio.NewScanner(conn)
	lines.Buffer(nil, maxReportBytes)
	for lines.Scan() {
		var report Report
		if err := json.Unmarshal(lines.Bytes(), &report); err != nil {
			return err
		}
		select {
		case reports <- report:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return cmp.Or(lines.Err(), io.EOF)
}

// recordReport records the response to the ping that was sent at sentAt.
func (d *Detector) recordReport(l *link, report Report, sentAt time.Time) {
	d.mu.Lock()
	defer d.mu.Unlock()
	l.roundTrips.Add(time.Since(sentAt))
	// Run the detector's next step immediately if this report can change its decision.
	if d.verdict.leaderless() || report.IsLeader != l.report.IsLeader {
		wakeup.Signal(d.changed)
	}
	l.report = report
	l.sentAt = sentAt
	l.responseDueAt = time.Time{}
	l.failures = 0
}

// acceptLoop serves the pings of other members until the listener is closed.
func (d *Detector) acceptLoop(ctx context.Context) {
	for {
		conn, err := d.cfg.Peers.Accept()
		if err != nil {
			return
		}
		d.wg.Go(func() { d.servePings(ctx, conn) })
	}
}

// servePings responds to each ping on conn with a report, until the connection fails or ctx is done.
func (d *Detector) servePings(ctx context.Context, conn net.Conn) {
	defer conn.Close()
	stop := context.AfterFunc(ctx, func() { _ = conn.Close() })
	defer stop()

	ping := make([]byte, 1)
	out := json.NewEncoder(conn)
	for {
		_ = conn.SetDeadline(time.Now().Add(2 * d.cfg.Timeout))
		if _, err := io.ReadFull(conn, ping); err != nil {
			return
		}
		if err := out.Encode(d.Report()); err != nil {
			return
		}
	}
}
