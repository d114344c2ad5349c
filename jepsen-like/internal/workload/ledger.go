package workload

import (
	"cmp"
	"slices"
	"sync"
	"time"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/jepsen-like/reporter"
)

// LocalViewSink records local views and writes: a [history.Recorder].
type LocalViewSink interface {
	AddLocalView(view history.LocalView)
	AddWrite(w history.Write)
}

// Ledger turns holders' reports into "local views": the intervals in which a holder believed that it had a lease. It is
// safe for concurrent use. Create one with [NewLedger], and call Close to flush it.
//
// For example, a holder reports "held from 1 s to 4 s", "held from 2 s to 5 s" and "released at 3 s". The
// ledger records one local view, from 1 s to 3 s. A view is open while further reports can change it.
//
// The ledger also passes the holders' writes on, and tracks each key's latest owner, so that the harness knows which
// holder to pause or kill.
type Ledger struct {
	origin time.Duration // subtracted from reported times, to get the time since the run began
	sink   LocalViewSink

	mu         sync.Mutex
	openViews  map[viewKey]reporter.Span // not yet passed to the sink
	unnumbered []history.Write           // writes without a sequence number, which Close assigns
	released   map[reporter.Grant]bool   // has each grant reported as held; true if it was given up while valid
	owners     map[string]Owner          // by key
}

type viewKey struct {
	holder string
	grant  reporter.Grant
}

// NewLedger returns a Ledger that writes to sink. origin is the holders' clock reading at harness
// time 0.
func NewLedger(origin time.Duration, sink LocalViewSink) *Ledger {
	return &Ledger{
		origin:    origin,
		sink:      sink,
		openViews: map[viewKey]reporter.Span{},
		released:  map[reporter.Grant]bool{},
		owners:    map[string]Owner{},
	}
}

// Released reports whether the holder of g gave it up while it was valid.
func (l *Ledger) Released(g reporter.Grant) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.released[g]
}

// HasReports reports whether any holder has reported a lease or a write.
func (l *Ledger) HasReports() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.owners) > 0
}

// ReportsOnlyWrites reports whether the holders have reported writes, but never "held".
func (l *Ledger) ReportsOnlyWrites() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.owners) > 0 && len(l.released) == 0
}

// Take processes one line of a holder's output.
func (l *Ledger) Take(holder string, line Line) {
	sink := l.Of(holder)
	switch line.Verb {
	case "held":
		sink.Held(line.Grant, line.Span)
	case "released":
		sink.Released(line.Grant, line.At)
	case "fenced":
		sink.Fenced(line.Grant, line.At)
	case "wrote":
		l.addWrite(history.Write{
			Seq:       line.Seq,
			Holder:    holder,
			Key:       line.Grant.Key,
			Token:     line.Grant.Epoch,
			At:        line.At,
			Accepted:  line.Accepted,
			EpochOnly: line.EpochOnly,
		})
	}
}

// Of returns the sink for one holder, by name.
func (l *Ledger) Of(holder string) HoldSink { return holderSink{l, holder} }

// Close flushes open views and unnumbered writes. No report may follow it.
func (l *Ledger) Close() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for key := range l.openViews {
		l.closeLocked(key)
	}
	l.numberLocked()
}

// closeLocked records a holder's open view of a grant, if there is one.
func (l *Ledger) closeLocked(key viewKey) {
	span, ok := l.openViews[key]
	if !ok {
		return
	}
	delete(l.openViews, key)
	if span.From < span.Until {
		l.sink.AddLocalView(history.LocalView{
			Holder:   key.holder,
			Key:      key.grant.Key,
			Epoch:    key.grant.Epoch,
			From:     span.From - l.origin,
			Until:    span.Until - l.origin,
			Released: l.released[key.grant],
		})
	}
}

// numberLocked records the writes that were reported without a sequence number, which says in what order the resource
// received the writes of a key. It numbers them by their times.
func (l *Ledger) numberLocked() {
	slices.SortStableFunc(l.unnumbered, func(a, b history.Write) int { return cmp.Compare(a.At, b.At) })
	seqs := map[string]int{}
	for _, w := range l.unnumbered {
		seqs[w.Key]++
		w.Seq = seqs[w.Key]
		l.sink.AddWrite(w)
	}
	l.unnumbered = nil
}

// holderSink adds one holder's reports to the ledger.
type holderSink struct {
	ledger *Ledger
	holder string
}

// Held implements [HoldSink].
func (s holderSink) Held(g reporter.Grant, span reporter.Span) {
	l := s.ledger
	l.mu.Lock()
	defer l.mu.Unlock()
	key := viewKey{s.holder, g}
	l.released[g] = false
	l.noteOwnerLocked(s.holder, g)

	// Extend the open view if the span touches it. After a gap, begin a new view.
	if known, ok := l.openViews[key]; ok && span.From <= known.Until {
		l.openViews[key] = reporter.Span{From: min(known.From, span.From), Until: max(known.Until, span.Until)}
		return
	}
	l.closeLocked(key)
	l.openViews[key] = span
}

// Released implements [HoldSink].
func (s holderSink) Released(g reporter.Grant, at time.Duration) { s.endView(g, at, true) }

// Fenced implements [HoldSink].
func (s holderSink) Fenced(g reporter.Grant, at time.Duration) { s.endView(g, at, false) }

// endView ends the holder's open view of g no later than at. If the view had already run out by then, the lease
// counts as lost, even if the holder says that it has released it.
func (s holderSink) endView(g reporter.Grant, at time.Duration, released bool) {
	l := s.ledger
	l.mu.Lock()
	defer l.mu.Unlock()
	key := viewKey{s.holder, g}
	if span, ok := l.openViews[key]; ok {
		l.released[g] = released && at < span.Until
		l.openViews[key] = reporter.Span{From: span.From, Until: min(span.Until, at)}
		l.closeLocked(key)
	}
}

// Wrote implements [HoldSink].
func (s holderSink) Wrote(w reporter.Write) {
	s.ledger.addWrite(history.Write{
		Seq:      w.Seq,
		Holder:   s.holder,
		Key:      w.Key,
		Token:    w.Token,
		At:       w.At,
		Accepted: w.Accepted,
	})
}

// addWrite records w, whose time is on the holders' clock.
func (l *Ledger) addWrite(w history.Write) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.noteOwnerLocked(w.Holder, reporter.Grant{Key: w.Key, Epoch: w.Token})
	l.countWriteLocked(w)
	w.At -= l.origin
	if w.Seq == 0 && !w.EpochOnly {
		l.unnumbered = append(l.unnumbered, w)
		return
	}
	l.sink.AddWrite(w)
}
