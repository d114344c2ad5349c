package eventlog

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/leasenode/leasenode/internal/state/query"
	"github.com/leasenode/leasenode/lease"
)

// State gives read access to the state machine. Each method is safe for concurrent use and reads a
// consistent view as of the returned index.
type State interface {
	// Leases calls yield for every unexpired lease. Only InSession, and the key and expiry of After, are
	// guaranteed to be set.
	Leases(yield func(RecordChange)) (index uint64, now lease.Instant, err error)
	// Records returns the records of keys, in order. A missing record has epoch 0.
	Records(keys []string) (records []lease.Record, index uint64, err error)
	// Attached returns up to limit keys of a session that follow afterKey, in order.
	Attached(session lease.SessionID, afterKey string, limit int) ([]string, error)
}

// Limits sets the memory limits and batch sizes of a [Log]. Zero fields take their defaults.
type Limits struct {
	// Events and Bytes limit the retained renewals, and separately all other events. Default:
	// 250,000 and 32 MiB. Renewals never get more than [maxRenewalBytes].
	Events, Bytes int
	// QueueBytes limits the applied entries that are not processed yet. Beyond it the log
	// drops all events and resynchronizes with the state. Default: 64 MiB.
	QueueBytes int
	// A group of events is published when it has GroupEvents or GroupBytes. Expired leases are
	// processed GroupEvents at a time, too. Default: 1,000 and 1 MiB.
	GroupEvents, GroupBytes int
	// A batch ends after the log entry with which it reaches TargetEvents or TargetBytes.
	// Default: 1,000 and 256 KiB.
	TargetEvents, TargetBytes int
	// A batch ends within a log entry at BatchEvents or BatchBytes. Default: 10,000 and 1 MiB, twice
	// the mutations of the largest entry, so that its grants and releases arrive together.
	BatchEvents, BatchBytes int
	// Examined is how many events a watcher examines before it releases the lock. Default: 4,096.
	Examined int
}

func (b Limits) withDefaults() Limits {
	return Limits{
		Events:       cmp.Or(b.Events, 250_000),
		Bytes:        cmp.Or(b.Bytes, 32<<20),
		QueueBytes:   cmp.Or(b.QueueBytes, 64<<20),
		GroupEvents:  cmp.Or(b.GroupEvents, 1000),
		GroupBytes:   cmp.Or(b.GroupBytes, 1<<20),
		TargetEvents: cmp.Or(b.TargetEvents, 1000),
		TargetBytes:  cmp.Or(b.TargetBytes, 256<<10),
		BatchEvents:  cmp.Or(b.BatchEvents, 10_000),
		BatchBytes:   cmp.Or(b.BatchBytes, 1<<20),
		Examined:     cmp.Or(b.Examined, 4096),
	}
}

// Event classes. Renewals have their own ring, so that they do not evict other events.
const (
	lifecycle = 0
	renewals  = 1
)

// maxRenewalBytes caps the ring of renewals. Each lease is renewed once to attach it to a session, so that ring
// is often full, although few watchers ask for renewals.
const maxRenewalBytes = 4 << 20

// Log keeps the events of applied log entries. [Log.Add] and [Log.Reset] are for the
// goroutine that applies entries; all other methods are safe for concurrent use.
//
// Add only puts entries in a queue. A goroutine, processLoop, takes them out, and appends their events to the
// rings. If the queue overflows or the state is replaced, entries are missing, and the queue is "invalidated".
// processLoop then starts over from the current state: see [Log.resync].
//
// A ring holds the most recent events of one class, in groups that are published together. Watchers read the
// rings in batches.
type Log struct {
	state  State
	limits Limits
	queue  *queue

	ctx    context.Context // the component's lifetime
	cancel context.CancelFunc
	wg     sync.WaitGroup

	// Only processLoop uses the next three fields.
	//
	// expiries tells it which leases expire with each entry.
	expiries *expiryIndex
	// syncedIndex is the index of the state that the last resync read. Queued entries up to it are skipped,
	// because expiries already reflects them.
	syncedIndex uint64
	// builders collect the next group of each class.
	builders [2]groupBuilder

	// mu guards the remaining fields, which watchers share with processLoop.
	mu    sync.Mutex
	rings [2]ring
	// head is the last entry that is processed completely. tail is the end of the rings; it is
	// ahead of head while a large entry is being processed.
	head query.Head
	tail position
	// discardedEnd is the end of the events that the last resync discarded. A watcher that is still before it fails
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
		state:         state,
		limits:        limits,
		queue:         newQueue(limits.QueueBytes),
		expiries:      newExpiryIndex(),
		subscriptions: newSubscriptionIndex(),
	}
	l.rings[lifecycle] = ring{maxEvents: limits.Events, maxBytes: limits.Bytes}
	l.rings[renewals] = ring{maxEvents: limits.Events, maxBytes: min(limits.Bytes, maxRenewalBytes)}
	l.ctx, l.cancel = context.WithCancel(context.Background())
	l.wg.Go(l.processLoop)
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
	l.queue.mu.Lock()
	bytes := l.queue.bytes
	l.queue.mu.Unlock()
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

// processLoop processes entries until the log is closed or fails.
func (l *Log) processLoop() {
	for {
		select {
		case <-l.queue.ready:
		case <-l.ctx.Done():
			return
		}

		for l.ctx.Err() == nil {
			again, err := l.processNext()
			if err != nil {
				l.queue.close()
				l.fail(fmt.Errorf("generate watch events: %w", err))
				return
			}
			if !again {
				break
			}
		}
	}
}

// errInvalidated means that the queue lacks entries, so the log must resynchronize.
var errInvalidated = errors.New("the queue is invalidated")

// processNext processes one entry or resynchronizes. It reports false if there is nothing
// to do.
func (l *Log) processNext() (again bool, err error) {
	if l.queue.isInvalidated() {
		// Close also invalidates the queue, but there is no point in resynchronizing then.
		if l.ctx.Err() != nil {
			return false, nil
		}
		err = l.resync()
		return true, err
	}

	e, ok := l.queue.pop()
	if !ok {
		// If the queue was invalidated just now, the next call has to resynchronize.
		return l.queue.isInvalidated() && l.ctx.Err() == nil, nil
	}
	if e.Index <= l.syncedIndex {
		return true, nil
	}

	err = l.process(e)
	if errors.Is(err, errInvalidated) {
		l.queue.invalidate()
		return true, nil
	}
	return true, err
}

// resync drops all events, rebuilds the expiry index from the current state, and moves the head there. It wakes
// all watchers, so that those which have missed events fail.
func (l *Log) resync() error {
	// Accept entries again before reading the state, so that none falls between the two.
	l.queue.revalidate()
	l.expiries = newExpiryIndex()
	l.builders = [2]groupBuilder{}
	index, now, err := l.state.Leases(l.expiries.add)
	if err != nil {
		return err
	}

	l.syncedIndex = index
	l.mu.Lock()
	defer l.mu.Unlock()
	l.subscriptions.wakeAll(l.tail)
	for class := range l.rings {
		l.rings[class].clear(index)
	}

	l.held = l.expiries.held
	l.head = query.Head{Index: index, Now: now}
	l.tail = endOf(index)
	l.discardedEnd = endOf(index)
	l.notifyHeadLocked()
	return nil
}

// fail terminates all watchers. The first error wins.
func (l *Log) fail(err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.err == nil {
		l.err = err
	}
	l.subscriptions.wakeAll(l.tail)
	l.notifyHeadLocked()
}
