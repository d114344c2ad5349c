package eventlog

import (
	"context"
	"sync"

	"github.com/leasenode/leasenode/internal/state/query"
	"github.com/leasenode/leasenode/lease"
)

// State gives read access to the state machine. Each method is safe for concurrent use and reads a
// consistent view as of the returned index.
type State interface {
	// Leases calls yield for every unexpired lease, in the form of a change that grants it. Only the fields InSession,
	// After.Key and After.LeaseUntil are guaranteed to be set.
	Leases(yield func(RecordChange)) (index uint64, now lease.Instant, err error)
	// Records returns the records of keys, in order. A missing record has epoch 0.
	Records(keys []string) (records []lease.Record, index uint64, err error)
	// Attached returns up to limit keys of a session that follow afterKey, in order.
	Attached(session lease.SessionID, afterKey string, limit int) ([]string, error)
}

// The classes of events, which are also the indexes of their rings. A ring is a buffer that drops its oldest events
// when it is full. Renewals have their own, so that they do not push out the other events.
const (
	lifecycle = 0 // any event other than a renewal
	renewals  = 1
)

// Log turns applied Raft log entries into events, such as "acquired" or "expired", and keeps the recent ones for
// watchers:
//
//	Add --> queue --> processor (in the background) --> rings --> watchers
//
// [Log.Add] and [Log.Reset] are for the goroutine that applies entries. All other methods are safe for concurrent use.
type Log struct {
	limits Limits
	queue  *queue

	cancel context.CancelFunc // stops the processor
	wg     sync.WaitGroup

	// mu guards the remaining fields, which watchers share with the processor.
	mu    sync.Mutex
	rings [2]ring // the most recent events, by class
	// head is the last entry whose events are all published.
	head query.Head
	// published is the position after the newest event that watchers can read. Usually that is the last event of head.
	// But a large entry is published in parts, so head can be entry 9 while published is halfway through entry 10.
	published position
	// discardedEnd is the end of the events that restartAt last discarded. A watcher that is still before it fails
	// with [query.ErrRestored].
	discardedEnd  position
	subscriptions subscriptionIndex // the watchers to wake for each key
	held          int               // unexpired leases at head
	// headMoved is closed when head moves; nil if no goroutine waits for that.
	headMoved chan struct{}
	err       error // set when the log fails or closes
}

// Open returns the event log of an empty state. The caller must close it.
func Open(state State, limits Limits) *Log {
	limits = limits.withDefaults()
	l := &Log{
		limits:        limits,
		queue:         newQueue(limits.QueueBytes),
		subscriptions: newSubscriptionIndex(),
	}
	l.rings[lifecycle] = ring{maxEvents: limits.Events, maxBytes: limits.Bytes}
	l.rings[renewals] = ring{maxEvents: limits.Events, maxBytes: min(limits.Bytes, maxRenewalBytes)}

	ctx, cancel := context.WithCancel(context.Background())
	l.cancel = cancel
	p := &processor{log: l, state: state, queue: l.queue, expiries: newExpiryIndex()}
	l.wg.Go(func() { p.processLoop(ctx) })
	return l
}

// Close fails all watchers with [query.ErrClosed] and waits for the goroutine. It is idempotent.
// The state must remain usable until it returns.
func (l *Log) Close() {
	l.cancel()
	l.queue.close()
	l.wg.Wait()
	l.fail(query.ErrClosed)
}

// Add queues applied entries. It never blocks.
func (l *Log) Add(entries []AppliedEntry) {
	if len(entries) > 0 {
		l.queue.add(entries)
	}
}

// Reset resynchronizes the log after the state was replaced. It never blocks.
func (l *Log) Reset() { l.queue.invalidate() }

// Head returns the last fully processed entry.
func (l *Log) Head() query.Head {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.head
}

// Held returns the number of unexpired leases at the head.
func (l *Log) Held() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.held
}

// Bytes returns the approximate memory of the retained events, and of the entries that are not
// processed yet.
func (l *Log) Bytes() int {
	bytes := l.queue.size()
	l.mu.Lock()
	defer l.mu.Unlock()
	for i := range l.rings {
		bytes += l.rings[i].bytes
	}
	return bytes
}

// Await blocks until the head reaches index, the log fails, or ctx is done.
func (l *Log) Await(ctx context.Context, index uint64) error {
	for {
		l.mu.Lock()
		if l.err != nil || l.head.Index >= index {
			defer l.mu.Unlock()
			return l.err
		}
		if l.headMoved == nil {
			l.headMoved = make(chan struct{})
		}
		moved := l.headMoved
		l.mu.Unlock()

		select {
		case <-moved:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

func (l *Log) notifyHeadLocked() {
	if l.headMoved != nil {
		close(l.headMoved)
		l.headMoved = nil
	}
}

// restartAt drops all events, and continues at head. The processor calls it when it has skipped entries and reread the
// state instead, after a snapshot restore or an overflow of the queue. held is the number of unexpired leases in that
// state. It wakes all watchers, so that those which have missed events fail.
func (l *Log) restartAt(head query.Head, held int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.subscriptions.wakeAll(l.published)
	for class := range l.rings {
		l.rings[class].clear(head.Index)
	}
	l.discardedEnd = endOf(head.Index)
	l.moveHeadLocked(head, held)
}

// moveHeadLocked records that all events up to head are published. held is the number of unexpired leases at head.
func (l *Log) moveHeadLocked(head query.Head, held int) {
	l.held = held
	l.head = head
	l.published = endOf(head.Index)
	l.subscriptions.wakeMidEntry() // the watchers that wait for the rest of a large entry
	l.notifyHeadLocked()
}

// midEntryLocked reports whether only a part of the newest entry's events is published.
func (l *Log) midEntryLocked() bool { return l.head.Index < l.published.index }

// fail terminates all watchers. The first error wins.
func (l *Log) fail(err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.err == nil {
		l.err = err
	}
	l.subscriptions.wakeAll(l.published)
	l.notifyHeadLocked()
}
