package raftcompat

import (
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/internal/base/wakeup"
)

// repeatsPerTimeout is how often, per election timeout, an idle follower is still sent the same commit index.
// Some repeats are necessary, because a follower forgets the index when it restarts.
const repeatsPerTimeout = 15

// commitNotifier wraps raft's transport, and sends the commit index when it changes. raft sends it with the next entry,
// or from a timer, whether or not it has changed (RW37). A request without entries is a "notice".
//
//   - When the leader applies an entry, the notifier sends a notice to each follower that has the whole log. It does so
//     beside raft's requests, so a new entry never waits for a notice.
//   - It holds back the notices of raft's timer that tell a follower nothing new, until repeatAfter. If raft has
//     something to send before that, the notifier returns the follower's previous response instead.
//
// raft takes a repeated response for a sign of life, so an isolated leader steps down up to repeatAfter later than it
// otherwise would. But a read must not take it as proof that this node still leads. So the [AckTracker], which collects
// that proof, sits between the notifier and the network, where it sees only real responses.
type commitNotifier struct {
	Transport
	// network carries the notifier's own requests. It must not retry them: raft's timer does that.
	network     Transport
	repeatAfter time.Duration
	due         *time.Timer // wakes sendLoop

	stopping chan struct{}
	stopOnce sync.Once
	wg       sync.WaitGroup

	mu        sync.Mutex
	followers map[raft.ServerID]*follower
	lastIndex uint64 // of the log
	// appliedIndex and appliedTerm identify the last entry that this node has begun to apply.
	appliedIndex, appliedTerm uint64
	pace                      entryPace
}

// follower is what the notifier knows of one follower. commitNotifier.mu guards it.
type follower struct {
	// accepted is the last of raft's requests, or nil if it is unfinished or has failed.
	accepted *acceptedRequest
	sending  bool          // one of the notifier's own requests is unfinished
	changed  chan struct{} // wakes a notice that is held back
}

// acceptedRequest describes a follower after it has accepted a request.
type acceptedRequest struct {
	target raft.ServerAddress
	// notice would tell the follower nothing: it has the end of its log, and the commit index that it was sent.
	notice   raft.AppendEntriesRequest
	response raft.AppendEntriesResponse
	sentAt   time.Time
}

func newCommitNotifier(t, network Transport, repeatAfter time.Duration) *commitNotifier {
	return &commitNotifier{
		Transport:   t,
		network:     network,
		repeatAfter: repeatAfter,
		due:         time.NewTimer(0),
		followers:   map[raft.ServerID]*follower{},
		stopping:    make(chan struct{}),
	}
}

func (t *commitNotifier) start() { t.wg.Go(t.sendLoop) }

// stop releases the notices that are held back, and waits for those that are being sent. It is idempotent.
func (t *commitNotifier) stop() {
	t.stopOnce.Do(func() { close(t.stopping) })
	t.wg.Wait()
}

// appending is called before entries up to last are stored.
func (t *commitNotifier) appending(last uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.lastIndex = last
	t.pace.appended(time.Now())
	t.due.Stop() // raft's next request has the commit index
	for _, f := range t.followers {
		wakeup.Signal(f.changed)
	}
}

// applying is called with an entry that is committed and durable.
func (t *commitNotifier) applying(entry *raft.Log) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.appliedIndex, t.appliedTerm = entry.Index, entry.Term
	if entry.Index == t.lastIndex {
		t.pace.caughtUp(time.Now())
	}
	t.scheduleLocked()
}

// AppendEntries implements raft.Transport.
func (t *commitNotifier) AppendEntries(
	id raft.ServerID, target raft.ServerAddress, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse,
) error {
	if isHeartbeat(args) {
		return t.Transport.AppendEntries(id, target, args, resp)
	}
	f, repeated, wait := t.begin(id, args)
	for repeated != nil {
		// Returning at once would let raft's timer wake this process many times a second.
		if expired := t.hold(f, wait); !expired {
			*resp = repeated.response
			return nil
		}
		f, repeated, wait = t.begin(id, args)
	}

	sentAt := time.Now()
	err := t.Transport.AppendEntries(id, target, args, resp)
	if err == nil && resp.Success {
		t.mu.Lock()
		defer t.mu.Unlock()
		f.accepted = &acceptedRequest{target: target, notice: noticeAfter(*args), response: *resp, sentAt: sentAt}
		t.scheduleLocked() // the entries may have been committed without this follower
	}
	return err
}

// hold reports whether it has waited for the whole time, in which raft had nothing new for f.
func (t *commitNotifier) hold(f *follower, wait time.Duration) (expired bool) {
	if wait <= 0 {
		return false
	}
	select {
	case <-time.After(wait):
		return true
	case <-f.changed:
	case <-t.stopping:
	}
	return false
}

// begin records that raft sends args. If that would tell the follower nothing, it instead returns what the follower has
// accepted before, and for how long raft has nothing else to send.
func (t *commitNotifier) begin(
	id raft.ServerID, args *raft.AppendEntriesRequest,
) (f *follower, repeated *acceptedRequest, wait time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	f = t.followers[id]
	if f == nil {
		f = &follower{changed: make(chan struct{}, 1)}
		t.followers[id] = f
	}
	a := f.accepted
	if a == nil || !a.covers(args) || time.Since(a.sentAt) >= t.repeatAfter {
		f.accepted = nil
		return f, nil, 0
	}
	if t.lastIndex > args.PrevLogEntry {
		return f, a, 0
	}
	select {
	case <-f.changed: // from an entry that the follower has by now
	default:
	}
	return f, a, t.repeatAfter - time.Since(a.sentAt)
}

// covers reports whether the follower would learn nothing from r.
func (a *acceptedRequest) covers(r *raft.AppendEntriesRequest) bool {
	return len(r.Entries) == 0 && r.Term == a.notice.Term && r.PrevLogEntry == a.notice.PrevLogEntry &&
		r.LeaderCommitIndex <= a.notice.LeaderCommitIndex
}

// noticeAfter returns a request without entries that continues where r ends.
func noticeAfter(r raft.AppendEntriesRequest) raft.AppendEntriesRequest {
	if n := len(r.Entries); n > 0 {
		r.PrevLogEntry, r.PrevLogTerm = r.Entries[n-1].Index, r.Entries[n-1].Term
	}
	r.Entries = nil
	return r
}

// needsNoticeLocked reports whether f lacks only the news that the applied entry is committed.
//
// That entry must be of the term in which f has accepted the log. A former leader applies its successor's entries, and
// f may have others at those indexes, which were never committed.
func (t *commitNotifier) needsNoticeLocked(f *follower) bool {
	a := f.accepted
	return a != nil && !f.sending && a.notice.Term == t.appliedTerm &&
		a.notice.PrevLogEntry == t.lastIndex && a.notice.LeaderCommitIndex < t.appliedIndex
}

func (t *commitNotifier) scheduleLocked() {
	for _, f := range t.followers {
		if t.needsNoticeLocked(f) {
			t.due.Reset(t.pace.noticeDelay())
			return
		}
	}
}

func (t *commitNotifier) sendLoop() {
	for {
		select {
		case <-t.stopping:
			return
		case <-t.due.C:
		}
		t.mu.Lock()
		for id, f := range t.followers {
			if t.needsNoticeLocked(f) {
				f.sending = true
				f.accepted.notice.LeaderCommitIndex = t.appliedIndex
				a, notice := f.accepted, f.accepted.notice
				t.wg.Go(func() { t.send(id, a, &notice) })
			}
		}
		t.mu.Unlock()
	}
}

// send sends a notice that continues a. If that fails, raft's next request is let through.
func (t *commitNotifier) send(id raft.ServerID, a *acceptedRequest, notice *raft.AppendEntriesRequest) {
	var response raft.AppendEntriesResponse
	err := t.network.AppendEntries(id, a.target, notice, &response)

	t.mu.Lock()
	defer t.mu.Unlock()
	f := t.followers[id]
	f.sending = false
	if failed := err != nil || !response.Success; failed && f.accepted == a {
		f.accepted = nil
		wakeup.Signal(f.changed)
	}
	t.scheduleLocked()
}

// notifyingLog tells the notifier of new entries.
type notifyingLog struct {
	*configurationLog
	notifier *commitNotifier
}

// StoreLogs implements raft.LogStore. A leader stores all its entries with it.
func (l notifyingLog) StoreLogs(entries []*raft.Log) error {
	l.notifier.appending(entries[len(entries)-1].Index)
	return l.configurationLog.StoreLogs(entries)
}

// notifyingFSM tells the notifier of committed entries.
type notifyingFSM struct {
	raft.BatchingFSM
	notifier *commitNotifier
}

// ApplyBatch implements raft.BatchingFSM.
func (f notifyingFSM) ApplyBatch(entries []*raft.Log) []any {
	f.notifier.applying(entries[len(entries)-1])
	return f.BatchingFSM.ApplyBatch(entries)
}
