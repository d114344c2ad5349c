package proxy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasenode/leasenode/holder/ondemand"
	"github.com/leasenode/leasenode/internal/base/httponce"
	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/proxy/internal/alarm"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb"
)

const (
	// A read of a tenant's alarms delays its uploads, so the next one waits readPause times as long, and at least
	// minReadInterval.
	readPause       = 10
	minReadInterval = 200 * time.Millisecond
	// nearAlarm is how soon its next alarm must be for a woken tenant to stay, instead of starting again.
	nearAlarm = time.Minute
)

var errAlarmTimeout = errors.New("the call has timed out")

// tenantAlarms is a tenant's part in --alarm.
type tenantAlarms struct {
	calls atomic.Pointer[alarm.Calls]
	// last has its alarms as they were last read, or is nil.
	last atomic.Pointer[alarm.Times]
	// isPaid means that the budget for its start covers its next call.
	isPaid  atomic.Bool
	problem string    // the last that was logged
	wokenAt time.Time // zero unless a note has started it
}

// beginTenant follows the opening of a tenant's database.
func (a *alarms) beginTenant(key string, t *tenant) {
	a.mu.Lock()
	t.alarms.calls.Store(new(a.queue.Calls(key)))
	a.mu.Unlock()
	t.database.PlanStart(func(final tenantdb.Alarms) time.Time {
		t.alarms.last.Store(new(alarm.Times(final.Times)))
		return t.alarms.calls.Load().Next(final.Times, a.wall())
	})
}

// endTenant follows the closing of a tenant's database. It does nothing without --alarm.
func (a *alarms) endTenant(t *tenant) {
	if a == nil {
		return
	}
	at, isNeeded := t.database.NextStart()
	if !isNeeded {
		return
	}
	end := alarm.Close{At: a.wall(), WokenAt: t.alarms.wokenAt, Planned: at}
	if last := t.alarms.last.Load(); last != nil {
		end.Last = *last
	}
	calls, at := t.alarms.calls.Load().AfterClose(end)
	a.remind(alarm.Reminder{Key: a.leaseKey(t.key), At: at, Due: end.Last.First(), Calls: &calls})
}

// runAlarms calls the application for a tenant's alarms until ctx ends. A call in progress continues until the key is
// cut, as a request does, or until cut is called. wait must be called in any case.
func (inst *instance) runAlarms(ctx context.Context, t *tenant) (cut, wait func()) {
	if inst.alarms == nil {
		return func() {}, func() {}
	}
	ctx, stop := context.WithCancel(ctx)
	calling, cutCalls := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { (&caller{alarms: inst.alarms, instance: inst, tenant: t, calling: calling}).loop(ctx) })
	return cutCalls, func() {
		stop()
		running.Wait()
		cutCalls()
	}
}

// caller delivers the alarms of one tenant.
type caller struct {
	*alarms
	instance *instance
	tenant   *tenant
	calling  context.Context
}

func (c *caller) loop(ctx context.Context) {
	defer c.showDue(nil)
	state := &c.tenant.alarms
	for ctx.Err() == nil {
		began := c.now()
		times, err := c.read(ctx)
		pause := max(minReadInterval, readPause*(c.now()-began))
		if err != nil {
			wakeup.Sleep(ctx, time.Second)
			continue
		}
		next := state.calls.Load().Next(times, c.wall())
		if !next.IsZero() && !next.After(c.wall()) {
			c.callWhenFree(ctx)
			continue
		}
		c.sleepUntil(ctx, next, c.tenant.database.AlarmsChanged())
		pause -= c.now() - began
		if !next.IsZero() {
			pause = min(pause, next.Sub(c.wall()))
		}
		wakeup.Sleep(ctx, pause)
	}
}

// read returns the tenant's alarms, and logs each problem once.
func (c *caller) read(ctx context.Context) (alarm.Times, error) {
	found, err := c.tenant.database.Alarms(ctx)
	isClosing := ctx.Err() != nil || c.tenant.database.Context().Err() != nil
	if problem := cmp.Or(err, found.Problem); problem != nil && !isClosing && problem.Error() != c.tenant.alarms.problem {
		c.tenant.alarms.problem = problem.Error()
		c.Log.Error("ignoring alarms that cannot be read", "key", c.leaseKey(c.tenant.key), "error", problem)
	}
	if err == nil {
		c.tenant.alarms.last.Store(new(alarm.Times(found.Times)))
		c.showDue(found.Times)
	}
	return found.Times, err
}

func (c *caller) showDue(times alarm.Times) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(times) == 0 {
		delete(c.due, c.tenant)
	} else {
		c.due[c.tenant] = times.First()
	}
}

// readStored returns the alarms once all commits so far are stored, unless the key may no longer respond.
func (c *caller) readStored(ctx context.Context, route *ondemand.Route[tenant]) (alarm.Times, error) {
	if err := c.tenant.database.Barrier().Wait(ctx); err != nil {
		return nil, err
	}
	times, err := c.read(ctx)
	return times, cmp.Or(route.Check(), err)
}

// callWhenFree waits for a turn, and makes one call if that is still due.
func (c *caller) callWhenFree(ctx context.Context) {
	slots := c.callSlots
	if c.tenant.alarms.calls.Load().Failures() > 0 { // or tenants that keep failing would delay the others
		slots = c.retrySlots
	}
	select {
	case slots <- struct{}{}:
	case <-ctx.Done():
		return
	}
	mayCall := c.tenant.alarms.isPaid.Swap(false) || c.spend(ctx, 1)
	release := slots.expire()
	defer release()
	route, isLocal := c.instance.replica.Local(c.leaseKey(c.tenant.key))
	if isLocal {
		defer route.Done()
	}
	if !mayCall || !isLocal || route.State != c.tenant || !c.callIfDue(route) { // it is starting, fenced or moving
		release()
		wakeup.Sleep(ctx, retryInterval)
	}
}

// callIfDue reports whether it has made a call.
func (c *caller) callIfDue(route *ondemand.Route[tenant]) bool {
	ctx, cancel := context.WithCancel(route.Context)
	defer cancel()
	unbind := context.AfterFunc(c.calling, cancel)
	defer unbind()
	calls := *c.tenant.alarms.calls.Load()
	times, err := c.readStored(ctx, route)
	call := alarm.Call{Began: c.wall(), Before: times, After: times}
	if next := calls.Next(times, call.Began); err != nil || next.IsZero() || next.After(call.Began) {
		return false
	}
	if late, isFirst := calls.Lateness(times, call.Began); isFirst {
		c.lateness.Observe(late.Seconds())
	}

	sending, stop := context.WithTimeoutCause(ctx, calls.Timeout(c.HangTimeout), errAlarmTimeout)
	defer stop()
	status, err := c.send(sending, route)
	call.TimedOut = err != nil && context.Cause(sending) == errAlarmTimeout
	if call.TimedOut {
		err = fmt.Errorf("%w after %v", errAlarmTimeout, calls.Timeout(c.HangTimeout))
	}
	after, storeErr := c.readStored(ctx, route)
	if storeErr == nil {
		call.After = after
	}
	call.Ended = c.wall()
	calls = calls.After(call)
	c.tenant.alarms.calls.Store(&calls)

	next := calls.Next(call.After, call.Ended)
	if calls.Failures() > 0 {
		c.reportFailure(calls.Failures(), status, cmp.Or(err, storeErr), times.First(), max(0, next.Sub(call.Ended)))
		return true
	}
	c.results.WithLabelValues(alarmDone).Inc()
	if !next.IsZero() && next.Sub(call.Ended) < nearAlarm {
		route.Approve()
	}
	return true
}

// send sends the request, after the same check as for a client's.
func (c *caller) send(ctx context.Context, route *ondemand.Route[tenant]) (status int, err error) {
	t := c.tenant
	if err := t.database.BeginRequest(ctx); err != nil {
		return 0, err
	}
	defer t.database.EndRequest()
	if err := route.Check(); err != nil {
		return 0, err
	}
	// Nobody has to repeat this request, so one that crashes the application would reach all replicas in turn.
	c.instance.starting.Store(t, nil)
	defer c.instance.starting.Delete(t)
	status, err = t.server.Notify(ctx, c.Alarm, t.eventHeader("alarm"))
	switch {
	case errors.Is(err, httponce.ErrMaybeExecuted):
		t.cuts.noteAny(c.now())
		if ctx.Err() == nil || c.instance.ended() {
			c.instance.awaitSuspicion()
		}
	case status == http.StatusMisdirectedRequest && c.Callback != "":
		wakeup.Signal(t.unknownToApp)
	case status/100 == 2:
		t.database.NoteResponse()
	}
	return status, err
}

// crashNoticeTime is how long after a broken connection the proxy may learn that the application has exited.
const crashNoticeTime = 500 * time.Millisecond

// awaitSuspicion keeps a key among the suspects until the application has survived, or they are in quarantine.
func (inst *instance) awaitSuspicion() {
	if !wakeup.Sleep(inst.alive, crashNoticeTime) {
		<-inst.retirement.quarantined
	}
}

func (c *caller) reportFailure(failures, status int, err error, due time.Time, retryIn time.Duration) {
	result := alarmFailed
	if err == nil && status/100 == 2 {
		result = alarmStillDue
		err = errors.New("the handler has responded, but has neither deleted nor postponed a row that is due; " +
			"check that it compares the times in the unit and the time zone in which they are stored")
	} else if err == nil {
		err = fmt.Errorf("POST %s: status %d", c.Alarm, status)
	}
	c.results.WithLabelValues(result).Inc()
	c.Log.Warn("an alarm has failed", "key", c.leaseKey(c.tenant.key), "error", err,
		"due", due.UTC().Format(time.RFC3339), "failures", failures, "retry_in", retryIn.Round(time.Millisecond))
}
