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
	AddLocalView(b history.LocalView)
	AddWrite(w history.Write)
}

// Ledger merges holders' overlapping reports into local views, and truncates a view when the holder
// releases or is fenced. It is safe for concurrent use. Create one with [NewLedger], and call Close
// to flush it.
type Ledger struct {
	origin time.Duration
	sink   LocalViewSink

	mu         sync.Mutex
	spans      map[grantEntry]reporter.Span // open views
	unnumbered []history.Write              // without a sequence number
	grants     map[reporter.Grant]bool      // true once released while valid
	owners     map[string]Owner             // by key
}

type grantEntry struct {
	holder string
	grant  reporter.Grant
}

// NewLedger returns a Ledger that writes to sink. origin is the holders' clock reading at harness
// time 0.
func NewLedger(origin time.Duration, sink LocalViewSink) *Ledger {
	return &Ledger{
		origin: origin,
		sink:   sink,
		spans:  map[grantEntry]reporter.Span{},
		grants: map[reporter.Grant]bool{},
		owners: map[string]Owner{},
	}
}

// Released reports whether the holder of g gave it up while it was valid.
func (l *Ledger) Released(g reporter.Grant) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.grants[g]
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
		sink.Wrote(reporter.Write{
			Seq:      line.Seq,
			Holder:   holder,
			Key:      line.Grant.Key,
			Token:    line.Grant.Epoch,
			At:       line.At,
			Accepted: line.Accepted,
		})
	}
}

// Of returns the sink for one holder, by name.
func (l *Ledger) Of(holder string) HoldSink { return ledgerPage{l, holder} }

// Close flushes open views and unnumbered writes. No report may follow it.
func (l *Ledger) Close() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for of := range l.spans {
		l.closeLocked(of)
	}
	l.numberLocked()
}

// closeLocked records a holder's open view of a grant, if there is one.
func (l *Ledger) closeLocked(of grantEntry) {
	span, ok := l.spans[of]
	if !ok {
		return
	}
	delete(l.spans, of)
	if span.From < span.Until {
		l.sink.AddLocalView(history.LocalView{
			Holder:   of.holder,
			Key:      of.grant.Key,
			Epoch:    of.grant.Epoch,
			From:     span.From - l.origin,
			Until:    span.Until - l.origin,
			Released: l.grants[of.grant],
		})
	}
}

// numberLocked assigns the missing sequence numbers in time order.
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

// ledgerPage is the ledger for one holder.
type ledgerPage struct {
	ledger *Ledger
	holder string
}

// Held implements [HoldSink].
func (p ledgerPage) Held(g reporter.Grant, span reporter.Span) {
	l := p.ledger
	l.mu.Lock()
	defer l.mu.Unlock()
	of := grantEntry{p.holder, g}
	l.grants[g] = false // not released
	l.useLocked(p.holder, g)
	if known, ok := l.spans[of]; ok && span.From <= known.Until {
		l.spans[of] = reporter.Span{From: min(known.From, span.From), Until: max(known.Until, span.Until)}
		return
	}
	l.closeLocked(of)
	l.spans[of] = span
}

// Released implements [HoldSink].
func (p ledgerPage) Released(g reporter.Grant, at time.Duration) { p.cut(g, at, true) }

// Fenced implements [HoldSink].
func (p ledgerPage) Fenced(g reporter.Grant, at time.Duration) { p.cut(g, at, false) }

// cut ends the holder's open view of g no later than at.
func (p ledgerPage) cut(g reporter.Grant, at time.Duration, released bool) {
	l := p.ledger
	l.mu.Lock()
	defer l.mu.Unlock()
	of := grantEntry{p.holder, g}
	if span, ok := l.spans[of]; ok {
		l.grants[g] = released && at < span.Until
		l.spans[of] = reporter.Span{From: span.From, Until: min(span.Until, at)}
		l.closeLocked(of)
	}
}

// Wrote implements [HoldSink].
func (p ledgerPage) Wrote(w reporter.Write) {
	l := p.ledger
	l.mu.Lock()
	defer l.mu.Unlock()
	l.useLocked(p.holder, reporter.Grant{Key: w.Key, Epoch: w.Token})
	l.countRoundLocked(w)
	w.At -= l.origin
	if w.Seq == 0 {
		l.unnumbered = append(l.unnumbered, history.Write(w))
		return
	}
	l.sink.AddWrite(history.Write(w))
}
