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
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/lease"
)

// The core is the holder's state machine. It does no I/O: its caller, normally package holder, tells it the time, sends
// the requests that it asks for, and hands it the responses. These tests play that caller, the network and the cluster.
// Whatever the order of events, the core must never count on a lease for longer than the cluster keeps it.

// world is all that surrounds a core. It embeds the model of the cluster (model_test.go), and uses no goroutine.
//
// A test drives it one event at a time, and [world.step] checks the safety properties after each. Applying a request
// and delivering its response are separate events. For example, this delays the response to an acquire by a second:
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
	// faulty makes the cluster misbehave now and then: see the callers of [world.injectFault].
	faulty bool
	trace  []string
	seen   map[string]int // counts rare situations, to show that the random runs reach them
}

// held is a lease that the core has accepted.
type held struct {
	core.Lease
	grant    *grant        // the same lease at the cluster
	view     core.View     // the state that the core has last published
	deadline time.Duration // as of the previous step
	stopped  bool          // it was given up or reported as lost, and must never be held again
}

// call is a request from the core to the cluster.
type call struct {
	name    string
	apply   func() (deliver func()) // runs the request at the cluster
	deliver func()                  // gives the core the response; nil until apply has returned it
	fail    func(error)             // gives the core an error instead
}

// newWorld has pages of one key, so that even small tests need several.
func newWorld(t *testing.T, seed uint64) *world {
	return scale{ttl: ttl, margin: margin, pageSize: 1}.newWorld(t, seed)
}

// scaleOf returns the scale of a random run.
func scaleOf(seed uint64) scale {
	random := rand.New(rand.NewPCG(seed, 2))
	s := scale{
		ttl:      []time.Duration{lease.MinTTL, time.Second, ttl, time.Hour, lease.MaxTTL}[random.IntN(5)],
		base:     []uint64{0, 1<<32 - 3, 1<<53 - 3, lease.MaxEpoch - 1000}[random.IntN(4)],
		pageSize: []uint64{1, 1, 2, protocol.MaxDetachedKeys}[random.IntN(4)],
	}
	s.margin = s.ttl / []time.Duration{5, 5, 100, 3}[random.IntN(4)]
	return s
}

func (s scale) newWorld(t *testing.T, seed uint64) *world {
	w := &world{t: t, seed: seed, random: rand.New(rand.NewPCG(seed, 1)), seen: map[string]int{}}
	w.scale = s
	w.core = core.New(core.Config{
		Owner: owner,
		TTL:   s.ttl, Margin: s.margin,
		Seed: seed,
		Emit: w.publish,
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

// publish records an update in which the core reports the new state of a lease.
func (w *world) publish(u core.Update) {
	u.Lease.Handle.(*held).view = u.View
	if u.From == core.Fenced && u.View.Phase == core.Held {
		w.seen["resumption"]++
	}
}

// step runs an event, and then checks the safety properties of every lease.
func (w *world) step(name string, event func()) {
	w.trace = append(w.trace, w.now.String()+" "+name)
	event()
	for _, l := range w.leases {
		w.checkSafety(l)
	}
}

// checkSafety compares the core's view of l with the cluster's.
func (w *world) checkSafety(l *held) {
	fenced := l.view.Fence != nil
	if l.stopped {
		w.require(fenced && !l.view.Phase.Active(), "EndIsFinal", l)
		return
	}
	deadline := l.view.Deadline
	if l.view.Attached {
		deadline = max(deadline, w.core.SessionDeadline())
	}

	// The cluster keeps the lease for at least a margin after the holder's deadline. If another client has released
	// it, which the holder cannot foresee, the expiry from before that release counts (grace).
	expiry := max(l.grant.end(), l.grant.grace)
	w.require(deadline+w.margin <= expiry, "DeadlineIsCovered", l)

	// The deadline never moves back, and the lease does not end without a reason.
	w.require(deadline >= l.deadline && l.view.Phase.Active(), "Undisturbed", l)
	l.deadline = deadline

	// The lease is fenced exactly at its deadline, and the core asks to be woken by then.
	deadlinePassed := w.now >= deadline
	w.require(fenced == deadlinePassed, "HeldUntilDeadline", l)
	w.require(deadlinePassed || w.core.Next() <= deadline, "WakesAtDeadline", l)
}

// pause lets d pass without sending or delivering anything.
func (w *world) pause(d time.Duration) {
	w.now += d
	w.step("advance", func() { w.core.Advance(w.now) })
}

// injectFault returns true one time in ten while w.faulty is set.
func (w *world) injectFault() bool { return w.faulty && w.random.IntN(10) == 0 }

// granted returns how much of a requested TTL the cluster grants. Only the remaining time in a response is guaranteed:
// for example, the retry of an acquire gets what is left of the earlier grant.
func (w *world) granted(ttl time.Duration) time.Duration {
	if w.injectFault() {
		return ttl / 2
	}
	return ttl
}

// sentAt returns the SentAt of a response to a request that was sent at began. It is at random correct, missing (0),
// or far in the future. The core must be safe with all three.
func (w *world) sentAt(began time.Duration) time.Duration {
	return []time.Duration{began, 0, core.Never / 2}[w.random.IntN(3)]
}

// start puts a request in flight.
func (w *world) start(c *call) {
	w.calls = append(w.calls, c)
	w.sent = append(w.sent, c)
	w.trace = append(w.trace, "  send "+c.name)
}

// acquire starts an acquire of key. If the core accepts the grant, the lease is added to w.leases.
func (w *world) acquire(key string) {
	began := w.now
	ttl := w.ttl
	if w.injectFault() { // as with WithAtLeast, the grant is longer than its renewals
		ttl = min(2*ttl, lease.MaxTTL)
	}
	apply := func() (deliver func()) {
		g := w.cluster.acquire(key, w.granted(ttl))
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
	// The core must now ask to be woken later, or its caller (the "shell") would loop without ever sleeping.
	if w.core.Next() <= w.now {
		w.t.Fatalf("seed %d: the shell would spin", w.seed)
	}
	if due.Open != nil {
		fail := func(err error) { w.core.Opened(due.Open, lease.SessionResult{}, err) }
		apply := func() (deliver func()) {
			result := w.open(w.granted(w.ttl))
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

// sendSession starts a renewal of the session.
func (w *world) sendSession(r *core.SessionRenewal) {
	began := w.now
	w.seen["carried release"] += len(r.Request.Releases)
	fail := func(err error) { _ = w.core.SessionRenewed(r, lease.SessionResult{}, err) }
	name := fmt.Sprintf("#%d renew session %d", len(w.sent), r.Request.Session)
	apply := func() (deliver func()) {
		if w.injectFault() { // a response for another session
			return func() { _ = w.core.SessionRenewed(r, lease.SessionResult{Remaining: w.ttl}, nil) }
		}
		result, err := w.renewSession(r.Request, w.granted(w.ttl))
		result.SentAt = w.sentAt(began)
		if result.Detachments > result.Acknowledged+w.pageSize {
			w.seen["several pages"]++
		}
		if len(result.Detached) == protocol.MaxDetachedKeys {
			w.seen["longest page"]++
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

// sendBatch starts one request that renews several leases individually.
func (w *world) sendBatch(batch []core.Renewal) {
	began := w.now
	name := fmt.Sprintf("#%d renew", len(w.sent))
	for _, r := range batch {
		name += " " + w.core.Request(r).Key
	}
	fail := func(err error) { w.core.BatchRenewed(batch, slices.Repeat([]lease.Outcome{{Err: err}}, len(batch))) }
	apply := func() (deliver func()) {
		outcomes := make([]lease.Outcome, len(batch))
		lost := map[uint64]bool{} // by epoch
		for i, r := range batch {
			req := w.core.Request(r)
			if w.injectFault() {
				req.Session = 0 // the cluster declines to attach the lease
			}
			if w.injectFault() { // a success for another lease
				others := []lease.Record{{Epoch: req.Epoch}, {Owner: owner, Epoch: req.Epoch + 1}, {Owner: owner, Epoch: req.Epoch + 1<<32}}
				outcomes[i].Result = lease.Result{Record: others[w.random.IntN(len(others))], Remaining: w.ttl}
			} else {
				req.TTL = w.granted(req.TTL)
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
// The numbers in the cases are cumulative percentages: 45% of the events advance a call, 3% fail one, and so on.
func (w *world) randomEvent() {
	switch n := w.random.IntN(100); {
	case n < 45 && len(w.calls) > 0:
		// The larger of two draws favors recent calls, so that some old ones stay in flight for long.
		w.progress(max(w.random.IntN(len(w.calls)), w.random.IntN(len(w.calls))))
	case n < 48 && len(w.calls) > 0:
		w.failRandomCall()
	case n < 65:
		w.step("wake", w.send)
	case n < 82: // a short pause
		w.pause(time.Duration(w.random.IntN(8)) * w.ttl / 40)
	case n < 83: // a pause that can outlast the TTL
		w.pause(time.Duration(w.random.IntN(12)) * w.ttl / 10)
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
	case n < 2: // the user gives the lease up, and no release request reaches the cluster
		w.step("give up "+l.Key, func() {
			w.core.GiveUp(&l.Lease)
			l.stopped = true
		})
	case n < 5: // the key stays taken for 0, half or all of a TTL
		keep := time.Duration(w.random.IntN(3)) * w.ttl / 2
		w.step(fmt.Sprint("another client releases ", l.Key, " after ", keep), func() {
			g.grace = max(g.grace, g.end())
			w.release(g, keep)
		})
	case n < 6 && g.session != nil: // the cluster stops listing detachments that the core may not have seen
		w.step("another client acknowledges", func() { g.session.acknowledged = uint64(len(g.session.detached)) })
	case n < 7 && g.session != nil && w.pageSize == protocol.MaxDetachedKeys && w.injectFault():
		w.step("detach about a page of other keys, and "+l.Key, func() {
			others := protocol.MaxDetachedKeys - 2 + w.random.IntN(3)
			g.session.detached = append(g.session.detached, make([]string, others)...)
			g.detach()
		})
	default:
		w.step("detach "+l.Key, g.detach)
	}
}

// attach acquires the keys "0" to n-1, and runs for a TTL, in which the core attaches them to its session.
func (w *world) attach(n int) {
	for i := range n {
		w.acquire(strconv.Itoa(i))
	}
	w.run(w.ttl)
}

// Each seed runs up to 300 random events, which must all be safe. Three TTLs without faults follow. By then, every
// lease that the holder has stopped using must have ended at the cluster. All other leases must be held, and attached
// to the session again.
func TestCoreMatchesModel(t *testing.T) {
	seen := map[string]int{}
	for seed := range uint64(testsize.Pick(20_000, 3000)) {
		w := scaleOf(seed).newWorld(t, seed)
		w.attach(3)
		w.seen = seen
		w.faulty = true
		for range w.random.IntN(300) {
			w.randomEvent()
		}
		w.faulty = false
		w.run(3 * w.ttl)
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
	for _, witness := range []string{"resumption", "carried release", "several pages", "longest page", "gap", "survivor"} {
		assert.Positive(t, seen[witness], witness)
	}
}

// The core may rely on a renewal of its session only after it has read all detachments that preceded that renewal.
// Here other keys keep being detached, so that 20 detachments are always unread. The core must not wait for the stream
// to end: its own lease has to stay held for three TTLs.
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

// The simulation is complete only if the core has no hidden inputs. So its source must use no I/O, clock or goroutine.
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
