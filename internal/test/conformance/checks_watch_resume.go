package conformance

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// Each check below is listed with the rule that it verifies. The package comment explains how to read one.
// An expected entry or event has the form "KIND KEY OWNER EPOCH @MILLISECONDS".
//
// A position is a point in the store's log, after which a watch can resume. The checks use these helpers:
//
//	t.claimant("a")      An owner named a. Its requests are for the key k, unless forKey changes that.
//	a.granted(1)         Acquires the key, and expects epoch 1. In a.release(1), the number is the epoch too.
//	t.all()              A request to watch all of this check's keys, which have the prefix t.keys.
//	w.initialPosition()  Waits for the position at which the watch w starts.
//	t.markEnd(key)       Grants a free key to a special owner, to mark the end of the expected events.
//	w.events()           Reads the events up to that mark. w.updates() does the same for whole updates.

func resumeChecks() []Check {
	return []Check{
		{"a new watch starts with its position and no past events", beginsNow},
		{"a watch resumes from any position without gaps or duplicates", resumesFromEachPosition},
		{"an idle watch reports its position", reportsProgress},
		{"a future position or one from another cluster is rejected", rejectsForeignPositions},
		{"a compacted position is rejected with the oldest available one", rejectsCompacted},
		{"watch requests are validated", watchLimits},
		{"a watch ends with its context, and wraps the cause", watchEndsWithItsContext},
	}
}

func beginsNow(t *checkRun) {
	a := t.claimant("a")
	a.granted(1)
	w := t.watch(lease.WatchRequest{Key: a.key})
	at := w.initialPosition()
	t.wantSuccess(a.release(1))
	t.markEnd(a.key)
	t.wantSequence("events", t.describeEvents(w.events()), []string{"released k a 1 @0"})
	if t.err == nil && (at.ClusterID == "" || at.Index == 0) {
		t.failf("want a position with a cluster ID and an index, got %v", at)
	}
}

// resumesFromEachPosition collects the events and positions of one watch. It then resumes from each position, and
// expects exactly the later events.
func resumesFromEachPosition(t *checkRun) {
	req := t.all()
	w := t.watch(req)
	positions := []lease.Position{w.initialPosition()}
	eventCount := t.causeEvents()
	t.markEnd(t.key("k"))

	var all []lease.Event
	for _, u := range w.updates() {
		all = append(all, u.Events...)
		if hasPosition(u) {
			positions = append(positions, u.Position)
		}
	}
	equal(t, "number of events", len(all), eventCount)

	// The last position is after the first end mark. A watch that resumes there needs a second mark to stop at.
	t.markEnd(t.key("l"))
	for _, position := range positions {
		req.After = position
		got := t.watch(req).events()
		want := eventsAfter(position, all)
		t.wantSequence(fmt.Sprintf("events after %v", position), eventIDs(got), eventIDs(want))
	}
}

// causeEvents changes two keys in several ways, and returns how many events that causes.
func (t *checkRun) causeEvents() int {
	const rounds = 2
	const eventsPerRound = 7 // two grants, two renewals, a forget and two expiries
	a := t.claimant("a")
	b := t.claimant("b").forKey(t.key("b"))
	for epoch := uint64(1); epoch <= rounds; epoch++ {
		a.granted(epoch)
		b.granted(epoch)
		t.advance(time.Second)
		t.batch(a.renewal(epoch), b.renewal(epoch))
		t.wantSuccess(a.forget(epoch))
		t.advance(ttl)
	}
	return rounds * eventsPerRound
}

func eventsAfter(position lease.Position, events []lease.Event) (later []lease.Event) {
	for _, e := range events {
		if e.Index > position.Index {
			later = append(later, e)
		}
	}
	return later
}

// reportsProgress watches one key and changes another. The watch's position must advance without any event.
func reportsProgress(t *checkRun) {
	w := t.watch(lease.WatchRequest{Key: t.key("silent")})
	at := w.initialPosition()
	t.claimant("a").granted(1)
	stopTimeout := w.startTimeout()
	defer stopTimeout()

	for {
		u, ok := w.nextUpdate()
		if !ok {
			return
		}
		if len(u.Events) > 0 {
			t.failf("want only a position, got %+v", u)
		}
		if u.Position.Index > at.Index {
			return
		}
	}
}

// eventIDs returns a unique string for each event.
func eventIDs(events []lease.Event) (words []string) {
	for _, e := range events {
		words = append(words, fmt.Sprintf("%d %s %s %d", e.Index, e.Kind, e.Record.Key, e.Record.Epoch))
	}
	return words
}

func rejectsForeignPositions(t *checkRun) {
	here := t.watch(lease.WatchRequest{}).initialPosition()
	for name, after := range map[string]lease.Position{
		"another cluster": {ClusterID: here.ClusterID + "x", Index: here.Index},
		"no cluster ID":   {Index: here.Index},
		"future index":    {ClusterID: here.ClusterID, Index: here.Index + 1<<40},
		"maximum index":   {ClusterID: here.ClusterID, Index: 1<<64 - 1},
	} {
		for _, req := range []lease.WatchRequest{{After: after}, {After: after, Sync: true}} {
			t.subtest(name, func(t *checkRun) { t.wantInvalid("after", t.watch(req).wantError()) })
		}
	}
}

// rejectsCompacted has the store discard its events, and then tries to resume from before that.
func rejectsCompacted(t *checkRun) {
	a := t.claimant("a")
	from := t.watch(lease.WatchRequest{}).initialPosition()
	if t.subject.Compact == nil {
		return
	}

	a.granted(1)
	t.wantSuccess(a.release(1))
	_, err := do(t, "compact", func() (struct{}, error) { return struct{}{}, t.subject.Compact(t.ctx) })
	if err != nil {
		t.failf("compact: %w", err)
	}

	var gone *lease.CompactedError
	err = t.watch(lease.WatchRequest{Prefix: t.keys, After: from}).wantError()
	if !errors.As(err, &gone) {
		t.failf("want CompactedError, got %w", err)
		return
	}

	equal(t, "requested position", gone.After, from)
	if gone.Oldest.ClusterID != from.ClusterID || gone.Oldest.Index <= from.Index {
		t.failf("want the oldest position after %v, got %v", from, gone.Oldest)
	}
	t.wantRecovery(gone, a)
}

// wantRecovery tries both ways to recover from a compaction: a new listing, and resuming from the oldest position.
// The events of a's key have been compacted, and the key is free.
func (t *checkRun) wantRecovery(gone *lease.CompactedError, a claimant) {
	relisted := t.watch(lease.WatchRequest{Prefix: t.keys, After: gone.After, Sync: true})
	l := relisted.listing()
	t.sameRecord("the listed record", l.records[a.key], a.read().Record)

	oldest := t.watch(lease.WatchRequest{Prefix: t.keys, After: gone.Oldest})
	oldest.awaitStart() // before new events can compact the position

	t.markEnd(a.key)
	for name, w := range map[string]*checkedWatch{"the listing": relisted, "the oldest position": oldest} {
		t.wantSequence("events after "+name, t.describeEvents(w.events()), nil)
	}
}

func watchLimits(t *checkRun) {
	for _, c := range []struct {
		field string
		req   lease.WatchRequest
	}{
		{"key", lease.WatchRequest{Key: t.key("\x00")}},
		{"key", lease.WatchRequest{Key: "\xff"}},
		{"prefix", lease.WatchRequest{Prefix: "\xff"}},
		{"key", lease.WatchRequest{Key: strings.Repeat("k", lease.MaxKeyBytes+1)}},
		{"prefix", lease.WatchRequest{Prefix: strings.Repeat("p", lease.MaxKeyBytes+1)}},
		{"prefix", lease.WatchRequest{Key: t.key("k"), Prefix: t.keys}},
	} {
		t.subtest(fmt.Sprintf("%.60q", c.req.Key+c.req.Prefix), func(t *checkRun) {
			t.wantInvalid(c.field, t.watch(c.req).wantError())
		})
	}
	for _, req := range []lease.WatchRequest{
		{Key: strings.Repeat("k", lease.MaxKeyBytes)},
		{Prefix: strings.Repeat("p", lease.MaxKeyBytes)},
	} {
		t.watch(req).awaitStart()
	}
}

func watchEndsWithItsContext(t *checkRun) {
	cause := errors.New("the cause")
	w := t.watch(lease.WatchRequest{Key: t.key("k"), Sync: true})
	w.end(cause) // cancel the watch before it has begun
	if err := t.wantCanceled(w, cause); !errors.Is(err, lease.ErrUnavailable) {
		t.failf("want ErrUnavailable from a watch that never started, got %w", err)
	}

	// A watch that is canceled while it is being served must not report ErrUnavailable. Try several times, because
	// the serving node may really fail at just that moment.
	var err error
	for range maxAttempts {
		w = t.watch(lease.WatchRequest{Key: t.key("k")})
		w.awaitStart()
		w.end(cause)
		err = t.wantCanceled(w, cause)
		if !errors.Is(err, lease.ErrUnavailable) {
			return
		}
	}
	t.failf("want no ErrUnavailable from a healthy watch, got %w", err)
}

// wantCanceled expects w to fail with context.Canceled and cause.
func (t *checkRun) wantCanceled(w *checkedWatch, cause error) error {
	err := w.wantError()
	if !errors.Is(err, context.Canceled) || !errors.Is(err, cause) || errors.Is(err, context.DeadlineExceeded) {
		t.failf("want context.Canceled and its cause, got %w", err)
	}
	return err
}
