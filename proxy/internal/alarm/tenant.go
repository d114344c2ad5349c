package alarm

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb"
)

const (
	// A read of a large table takes CPU time, so the next one waits readPause times as long, and at least minReadInterval.
	readPause       = 10
	minReadInterval = 200 * time.Millisecond
	// retryInterval is the time between two attempts to enter a tenant.
	retryInterval = 50 * time.Millisecond
	// nearAlarm is how soon its next alarm must be for a woken tenant to stay, instead of starting again.
	nearAlarm = time.Minute
)

var errAlarmTimeout = errors.New("the call has timed out")

// Tenant is the alarms of one epoch of a key.
type Tenant struct {
	service  *Service
	key      string
	database *tenantdb.Database

	calls atomic.Pointer[Calls]
	// last has its alarms as they were last read, or is nil.
	last    atomic.Pointer[Times]
	problem string    // the last that was logged
	wokenAt time.Time // zero unless a note has started it
}

// Open follows the opening of a key's database. The caller must call Close after that has closed, even after an error.
// The error is [ErrNothingToWake], or that of [tenantdb.Database.Accept].
func (a *Service) Open(ctx context.Context, key string, database *tenantdb.Database) (*Tenant, error) {
	t := &Tenant{service: a, key: key, database: database}
	a.mu.Lock()
	t.calls.Store(new(a.queue.Calls(key)))
	a.mu.Unlock()
	database.PlanStart(func(final tenantdb.Alarms) time.Time {
		t.last.Store(new(Times(final.Times)))
		return t.next(final.Times, a.wall())
	})
	return t, a.admitWoken(ctx, t)
}

// next is [Calls.Next], unless a crash has suspended the tenant's alarms.
func (t *Tenant) next(times Times, now time.Time) time.Time {
	next := t.calls.Load().Next(times, now)
	wait := t.service.config.Suspended(t.key)
	if next.UnixMilli() == noTime || (wait > 0 && !next.IsZero() && next.Before(now.Add(wait))) {
		return now.Add(wait)
	}
	return next
}

// Close remembers when to start the tenant again. It does nothing for a nil tenant.
func (t *Tenant) Close() {
	if t == nil {
		return
	}
	at, isNeeded := t.database.NextStart()
	if !isNeeded {
		return
	}
	end := Close{At: t.service.wall(), WokenAt: t.wokenAt, Planned: at}
	if last := t.last.Load(); last != nil {
		end.Last = *last
	}
	calls, at := t.calls.Load().AfterClose(end)
	t.service.remind(Reminder{Key: t.key, At: at, Due: calls.Due(end.Last, end.At), Calls: &calls})
}

// Deliver calls the application until ctx ends. A call in progress continues until its route is cut, as a request does,
// or until calling ends. enter returns nil while the tenant is starting, fenced or moving. Calls of Deliver must not overlap.
func (t *Tenant) Deliver(ctx, calling context.Context, enter func() Route) {
	(&caller{Tenant: t, enter: enter, calling: calling}).loop(ctx)
}

// caller is one call of [Tenant.Deliver].
type caller struct {
	*Tenant
	enter   func() Route
	calling context.Context
}

func (c *caller) loop(ctx context.Context) {
	defer c.showDue(nil)
	for ctx.Err() == nil {
		began := c.service.now()
		times, err := c.read(ctx)
		pause := max(minReadInterval, readPause*(c.service.now()-began))
		if err != nil {
			wakeup.Sleep(ctx, time.Second)
			continue
		}
		next := c.next(times, c.service.wall())
		if !next.IsZero() && !next.After(c.service.wall()) {
			c.callWhenFree(ctx)
			continue
		}
		c.service.sleepUntil(ctx, next, c.database.AlarmsChanged())
		pause -= c.service.now() - began
		if !next.IsZero() {
			pause = min(pause, next.Sub(c.service.wall()))
		}
		wakeup.Sleep(ctx, pause)
	}
}

// read returns the tenant's alarms, and logs each problem once.
func (c *caller) read(ctx context.Context) (Times, error) {
	found, err := c.database.Alarms(ctx)
	isClosing := ctx.Err() != nil || c.database.Context().Err() != nil
	if problem := cmp.Or(err, found.Problem); problem != nil && !isClosing && problem.Error() != c.problem {
		c.problem = problem.Error()
		c.service.config.Log.Error("cannot read the time of an alarm, so it counts as due", "key", c.key, "error", problem)
	}
	if err == nil {
		c.last.Store(new(Times(found.Times)))
		c.showDue(found.Times)
	}
	return found.Times, err
}

func (c *caller) showDue(times Times) {
	c.service.mu.Lock()
	defer c.service.mu.Unlock()
	if len(times) == 0 {
		delete(c.service.due, c.Tenant)
	} else {
		c.service.due[c.Tenant] = c.calls.Load().Due(times, c.service.wall())
	}
}

// readStored returns the alarms once all commits so far are stored, unless the key may no longer respond.
func (c *caller) readStored(ctx context.Context, route Route) (Times, error) {
	if err := c.database.Barrier().Wait(ctx); err != nil {
		return nil, err
	}
	times, err := c.read(ctx)
	return times, cmp.Or(route.Check(), err)
}

// callWhenFree waits for a turn, and makes one call if that is still due.
func (c *caller) callWhenFree(ctx context.Context) {
	end := c.awaitTurn(ctx)
	if end == nil {
		return
	}
	route := c.enter()
	hasCalled := route != nil && c.callIfDue(route, end)
	end()
	if route != nil {
		route.Done()
	}
	if !hasCalled {
		wakeup.Sleep(ctx, retryInterval)
	}
}

// awaitTurn keeps the tenant in use meanwhile, or it could stop, and would need another start.
func (c *caller) awaitTurn(ctx context.Context) (end func()) {
	var using sync.WaitGroup
	defer using.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	using.Go(func() {
		for wakeup.Sleep(ctx, time.Second) {
			if route := c.enter(); route != nil {
				route.Done()
			}
		}
	})
	return c.service.config.Pace.Begin(ctx)
}

// callIfDue reports whether it has made a call. It calls responded when the application has.
func (c *caller) callIfDue(route Route, responded func()) bool {
	ctx, cancel := context.WithCancel(route.Serving())
	defer cancel()
	unbind := context.AfterFunc(c.calling, cancel)
	defer unbind()
	calls := *c.calls.Load()
	times, err := c.readStored(ctx, route)
	call := Call{Began: c.service.wall(), Before: times, After: times}
	if next := c.next(times, call.Began); err != nil || next.IsZero() || next.After(call.Began) {
		return false
	}
	if late, isFirst := calls.Lateness(times, call.Began); isFirst {
		c.service.lateness.Observe(late.Seconds())
	}

	sending, stop := context.WithTimeoutCause(ctx, calls.Timeout(c.service.config.CallTimeout), errAlarmTimeout)
	defer stop()
	stored := c.database.Stored()
	status, err := c.send(sending, route)
	responded()
	call.TimedOut = err != nil && context.Cause(sending) == errAlarmTimeout
	if call.TimedOut {
		err = fmt.Errorf("%w after %v", errAlarmTimeout, calls.Timeout(c.service.config.CallTimeout))
	}
	after, storeErr := c.readStored(ctx, route)
	if storeErr == nil {
		call.After, call.HasWorked = after, status/100 == 2 && c.database.Stored() != stored
	}
	call.Ended = c.service.wall()
	calls = calls.After(call)
	c.calls.Store(&calls)

	next := calls.Next(call.After, call.Ended)
	if calls.Failures() > 0 {
		c.reportFailure(calls.Failures(), status, cmp.Or(err, storeErr), calls.Due(times, call.Ended), max(0, next.Sub(call.Ended)))
		return true
	}
	c.service.results.WithLabelValues(alarmDone).Inc()
	if !next.IsZero() && next.Sub(call.Ended) < nearAlarm {
		route.Approve()
	}
	return true
}

// send sends the request, after the same check as for a client's.
func (c *caller) send(ctx context.Context, route Route) (status int, err error) {
	if err := c.database.BeginRequest(ctx); err != nil {
		return 0, err
	}
	defer c.database.EndRequest()
	if err := route.Check(); err != nil {
		return 0, err
	}
	status, err = route.Send(ctx)
	if status/100 == 2 {
		c.database.NoteResponse()
	}
	return status, err
}

func (c *caller) reportFailure(failures, status int, err error, due time.Time, retryIn time.Duration) {
	result := alarmFailed
	if err == nil && status/100 == 2 {
		result = alarmStillDue
		err = errors.New("the handler has responded, but has committed nothing, and a row is still due; " +
			"check that it compares the times in the unit and the time zone in which they are stored")
	} else if err == nil {
		err = fmt.Errorf("POST %s: status %d", c.service.config.Path, status)
	}
	c.service.results.WithLabelValues(result).Inc()
	c.service.config.Log.Warn("an alarm has failed", "key", c.key, "error", err,
		"due", due.UTC().Format(time.RFC3339), "failures", failures, "retry_in", retryIn.Round(time.Millisecond))
}
