package core_test

import (
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder/internal/core"
	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/lease"
)

// world simulates all that surrounds a core, without a goroutine: the network, the cluster, and the "shell". That is
// the code, normally package holder, that sends the core's requests and tells it the time.
//
// A test drives it one event at a time, and step checks the safety properties after each. The cluster is the
// model in model_test.go. A request is applied and its response delivered in separate events, so both can be
// reordered. For example, this delays the response to an acquire by a second:
//
//	w.acquire("k") // adds call 0
//	w.progress(0)  // the cluster grants the key
//	w.pause(time.Second)
//	w.progress(0)  // the core gets the response
type world struct {
	cluster
	t      *testing.T
	seed   uint64
	random *rand.Rand
	core   *core.Core
	leases []*held
	calls  []*call // without a response yet
	sent   []*call // any of them can reach the cluster again
	// faulty lets the cluster decline attachments, and misdirect responses.
	faulty bool
	trace  []string
	seen   map[string]int // counts rare situations, to show that the random runs reach them
}

// held is the shell's state of a lease.
type held struct {
	core.Lease
	grant    *grant
	view     core.View // as published
	deadline time.Duration
	stopped  bool // it must never be held again
}

// call is a request. apply runs it at the cluster, and returns a function that delivers the response.
type call struct {
	name    string
	apply   func() (deliver func())
	fail    func(error)
	deliver func() // nil until it is applied
}

func newWorld(t *testing.T, seed uint64) *world {
	w := &world{t: t, seed: seed, random: rand.New(rand.NewPCG(seed, 1)), seen: map[string]int{}}
	w.core = core.New(core.Config{
		Owner:  owner,
		Timing: core.Timing{TTL: ttl, Margin: margin},
		Seed:   seed,
		Emit:   w.publish,
	})
	w.pause(time.Hour)
	return w
}

// require fails the test with the trace of all events unless the named property holds for l.
func (w *world) require(ok bool, property string, l *held) {
	if !ok {
		w.t.Fatalf("seed %d violates %s for %s at epoch %d:\n%s",
			w.seed, property, l.Key, l.Epoch, strings.Join(w.trace, "\n"))
	}
}

// publish receives the core's updates, as the shell does.
func (w *world) publish(u core.Update) {
	u.Lease.Handle.(*held).view = u.View
	if u.From == core.Fenced && u.View.Phase == core.Held {
		w.seen["resumption"]++
	}
}

// step runs an event, and checks the properties.
func (w *world) step(name string, event func()) {
	w.trace = append(w.trace, w.now.String()+" "+name)
	event()
	for _, l := range w.leases {
		if l.stopped {
			w.require(l.view.Fence != nil && !l.view.Phase.Active(), "EndIsFinal", l)
			continue
		}
		deadline := l.view.Deadline
		if l.view.Attached {
			deadline = max(deadline, w.core.SessionDeadline())
		}
		// The cluster keeps the lease for at least a margin after the holder's deadline. The holder cannot foresee a
		// release by another client, so after one, the expiry from before it (grace) counts.
		w.require(deadline+margin <= max(l.grant.end(), l.grant.grace), "DeadlineIsCovered", l)
		// The deadline never moves back, and the lease does not end without a reason.
		w.require(deadline >= l.deadline && l.view.Phase.Active(), "Undisturbed", l)
		// The lease is fenced exactly at its deadline, and the core asks to be woken by then.
		w.require((l.view.Fence == nil) == (w.now < deadline), "HeldUntilDeadline", l)
		w.require(w.now >= deadline || w.core.Next() <= deadline, "WakesAtDeadline", l)
		l.deadline = deadline
	}
}

// pause lets d pass without sending or delivering anything.
func (w *world) pause(d time.Duration) {
	w.now += d
	w.step("advance", func() { w.core.Advance(w.now) })
}

// sometimes returns true one time in ten while faults are on.
func (w *world) sometimes() bool { return w.faulty && w.random.IntN(10) == 0 }

// sentAt returns the send time that a store reports: the right one, none, or nonsense.
func (w *world) sentAt(began time.Duration) time.Duration {
	return []time.Duration{began, 0, core.Never / 2}[w.random.IntN(3)]
}

// start puts a request in flight.
func (w *world) start(c *call) {
	w.calls = append(w.calls, c)
	w.sent = append(w.sent, c)
	w.trace = append(w.trace, "  send "+c.name)
}

func (w *world) acquire(key string) {
	began := w.now
	apply := func() (deliver func()) {
		remaining := ttl
		if w.sometimes() { // as for a retry
			remaining /= 2
		}
		g := w.cluster.acquire(key, remaining)
		if g == nil { // the key is held
			return func() {}
		}
		l := &held{grant: g}
		l.Lease = core.Lease{Key: key, Epoch: g.epoch, Handle: l}
		result := w.result(g)
		result.SentAt = w.sentAt(began)
		return func() {
			if w.core.Grant(&l.Lease, core.Acquire{Began: began, TTL: ttl}, result) {
				w.leases = append(w.leases, l)
			}
		}
	}
	w.start(&call{name: "acquire " + key, apply: apply, fail: func(error) {}})
}

// send starts the requests that are due.
func (w *world) send() {
	due := w.core.TakeRequests()
	if w.core.Next() <= w.now {
		w.t.Fatalf("seed %d: the shell would spin", w.seed)
	}
	if due.Open != nil {
		fail := func(err error) { w.core.Opened(due.Open, lease.SessionResult{}, err) }
		apply := func() (deliver func()) {
			result := w.open()
			return func() { w.core.Opened(due.Open, result, nil) }
		}
		w.start(&call{name: "open", apply: apply, fail: fail})
	}
	if due.Session != nil {
		w.sendSession(due.Session)
	}
	for _, batch := range due.Batches {
		w.sendBatch(batch)
	}
}

func (w *world) sendSession(r *core.SessionRenewal) {
	began := w.now
	w.seen["carried release"] += len(r.Request.Releases)
	fail := func(err error) { _ = w.core.SessionRenewed(r, lease.SessionResult{}, err) }
	name := fmt.Sprintf("#%d renew session %d", len(w.sent), r.Request.Session)
	apply := func() (deliver func()) {
		if w.sometimes() { // a response for another session
			return func() { _ = w.core.SessionRenewed(r, lease.SessionResult{Remaining: ttl}, nil) }
		}
		result, err := w.renewSession(r.Request)
		result.SentAt = w.sentAt(began)
		// A "detachment" is the notice that a lease has left the session. Responses list them a page at a time.
		if result.Detachments > result.Acknowledged+1 {
			w.seen["several pages"]++
		}
		return func() {
			coreErr := w.core.SessionRenewed(r, result, err)
			if coreErr != nil && err == nil { // another client has acknowledged detachments that the core never saw
				w.seen["gap"]++
			}
		}
	}
	w.start(&call{name: name, apply: apply, fail: fail})
}

func (w *world) sendBatch(batch []core.Renewal) {
	began := w.now
	name := fmt.Sprintf("#%d renew", len(w.sent))
	for _, r := range batch {
		name += " " + w.core.Request(r).Key
	}
	fail := func(err error) { w.core.BatchRenewed(batch, slices.Repeat([]lease.Outcome{{Err: err}}, len(batch))) }
	apply := func() (deliver func()) {
		outcomes := make([]lease.Outcome, len(batch))
		lost := map[uint64]bool{}
		for i, r := range batch {
			req := w.core.Request(r)
			if w.sometimes() {
				req.Session = 0 // the cluster declines to attach the lease
			}
			outcomes[i].Result.Remaining = ttl
			if !w.sometimes() { // otherwise the record stays empty, like a response for another grant
				outcomes[i] = w.renew(req)
			}
			outcomes[i].Result.SentAt = w.sentAt(began)
			lost[req.Epoch] = outcomes[i].Err != nil
		}
		return func() {
			w.core.BatchRenewed(batch, outcomes)
			for _, l := range w.leases {
				l.stopped = l.stopped || lost[l.Epoch]
			}
		}
	}
	w.start(&call{name: name, apply: apply, fail: fail})
}

// progress applies call i, or delivers its response.
func (w *world) progress(i int) {
	if c := w.calls[i]; c.deliver == nil {
		w.step("apply "+c.name, func() { c.deliver = c.apply() })
	} else {
		w.calls = slices.Delete(w.calls, i, i+1)
		w.step("deliver "+c.name, c.deliver)
	}
}

// flush completes all calls.
func (w *world) flush() {
	for len(w.calls) > 0 {
		w.progress(0)
	}
}

// run lets d pass without faults, and wakes the core only when it asks.
func (w *world) run(d time.Duration) {
	for end := w.now + d; w.now < end; {
		w.step("wake", w.send)
		w.flush()
		w.pause(max(time.Millisecond, min(w.core.Next(), end)-w.now))
	}
}

// randomEvent does anything that a user, the network or another client can do.
//
// The numbers in the cases are cumulative percentages.
func (w *world) randomEvent() {
	switch n := w.random.IntN(100); {
	case n < 45 && len(w.calls) > 0:
		w.progress(max(w.random.IntN(len(w.calls)), w.random.IntN(len(w.calls)))) // old calls linger
	case n < 48 && len(w.calls) > 0:
		w.failRandomCall()
	case n < 65:
		w.step("wake", w.send)
	case n < 82: // a short pause
		w.pause(time.Duration(w.random.IntN(8)) * ttl / 40)
	case n < 83: // a pause that can outlast the TTL
		w.pause(time.Duration(w.random.IntN(12)) * ttl / 10)
	case n < 86: // an old request reaches the cluster again
		c := w.sent[w.random.IntN(len(w.sent))]
		w.step("duplicate "+c.name, func() { c.apply() })
	case n < 92: // one of four keys
		w.acquire(strconv.Itoa(w.random.IntN(4)))
	default: // one of the four newest leases
		age := w.random.IntN(min(4, len(w.leases)))
		w.disturb(w.leases[len(w.leases)-1-age])
	}
}

// failRandomCall makes a call in flight return an error, whether or not the cluster has applied it.
func (w *world) failRandomCall() {
	i := w.random.IntN(len(w.calls))
	c := w.calls[i]
	failures := []error{lease.ErrOutcomeUnknown, &lease.ForbiddenError{}, &lease.SessionLostError{}}
	err := failures[w.random.IntN(len(failures))]
	w.calls = slices.Delete(w.calls, i, i+1)
	w.step(fmt.Sprintf("fail %s: %s", c.name, lease.CodeOf(err)), func() { c.fail(err) })
}

// disturb ends or detaches l in one of the ways in which the user or another client can.
func (w *world) disturb(l *held) {
	g := l.grant
	switch n := w.random.IntN(10); {
	case n < 2: // its own release is lost
		w.step("give up "+l.Key, func() {
			w.core.GiveUp(&l.Lease)
			l.stopped = true
		})
	case n < 5:
		keep := time.Duration(w.random.IntN(3)) * ttl / 2
		w.step(fmt.Sprint("another client releases ", l.Key, " after ", keep), func() {
			g.grace = max(g.grace, g.end())
			w.release(g, keep)
		})
	case n < 6 && g.session != nil:
		w.step("another client acknowledges", func() { g.session.acknowledged = uint64(len(g.session.detached)) })
	default:
		w.step("detach "+l.Key, g.detach)
	}
}

// attach starts with n attached leases.
func (w *world) attach(n int) {
	for i := range n {
		w.acquire(strconv.Itoa(i))
	}
	w.run(ttl)
}

// Each seed runs up to 300 random events, after each of which [world.step] checks safety. Three TTLs without faults
// follow. By then, every lease that the holder has stopped using must have ended at the cluster, and all others must be
// held and attached to the session again.
func TestCoreMatchesModel(t *testing.T) {
	seen := map[string]int{}
	for seed := range uint64(testsize.Pick(20_000, 3000)) {
		w := newWorld(t, seed)
		w.attach(3)
		w.seen = seen
		w.faulty = true
		for range w.random.IntN(300) {
			w.randomEvent()
		}
		w.faulty = false
		w.run(3 * ttl)
		for _, l := range w.leases {
			if l.stopped {
				w.require(l.grant.end() <= w.now, "NoOrphans", l)
			} else {
				w.require(l.view.Fence == nil && l.view.Attached, "Recovers", l)
				seen["survivor"]++
			}
		}
		require.Len(t, w.core.Leases(), w.core.Active(), "seed %d retains ended leases", seed)
	}
	for _, witness := range []string{"resumption", "carried release", "several pages", "gap", "survivor"} {
		assert.Positive(t, seen[witness], witness)
	}
}

// Other keys keep leaving the session, so that the holder is always 20 notices behind. It may count a renewal only once
// it has read all notices that preceded it. It must still extend its one lease in time, for three TTLs.
func TestSessionIsExtendedDuringAStreamOfDetachments(t *testing.T) {
	w := newWorld(t, 1)
	w.attach(1)
	l, s := w.leases[0], w.sessions[0]
	for range 300 {
		for uint64(len(s.detached)) < s.acknowledged+20 {
			s.detached = append(s.detached, "another key")
		}
		w.step("wake", w.send)
		w.pause(ttl / 100)
		w.flush()
		w.require(l.view.Fence == nil && l.view.Attached, "Undisturbed", l)
	}
}

// Two renewals of the first session are in flight, and both fail with "session lost". The first makes the
// holder open a second session. The other arrives a TTL later, and must not make it open a third.
func TestSessionIgnoresTheLossOfItsPredecessor(t *testing.T) {
	w := newWorld(t, 1)
	w.attach(1)
	for len(w.calls) < 2 {
		w.pause(ttl / 100)
		w.step("wake", w.send)
	}
	renewals := w.calls
	w.calls = nil
	for _, c := range renewals {
		w.step("lose", func() { c.fail(&lease.SessionLostError{}) })
		w.run(ttl)
	}
	assert.Len(t, w.sessions, 2)
}

func TestCoreIsPure(t *testing.T) {
	impure := regexp.MustCompile(strings.Join([]string{
		`"(sync|context|os|io|net|log)\b`,                              // imports
		`\btime\.(Now|Since|Until|Sleep|After|New|Tick)|\.Monotonic\(`, // clocks and timers
		`\tgo |\bchan\b`, // concurrency
	}, "|"))
	files, _ := filepath.Glob("*.go")
	require.NotEmpty(t, files)
	for _, name := range files {
		source, err := os.ReadFile(name)
		require.NoError(t, err)
		if !strings.HasSuffix(name, "_test.go") {
			assert.Empty(t, string(impure.Find(source)), name)
		}
	}
}
