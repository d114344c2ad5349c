package proxy

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"sync"
	"time"

	"github.com/leasenode/leasenode/holder/ondemand"
	"github.com/leasenode/leasenode/internal/base/httponce"
	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/proxy/internal/alarm"
	"github.com/leasenode/leasenode/proxy/internal/pace"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb"
)

// crashNoticeTime is how long after a broken connection the proxy may learn that the application has exited.
const crashNoticeTime = 500 * time.Millisecond

// newAlarms connects package alarm to the proxy.
func (p *proxy) newAlarms() *alarm.Service {
	timing := p.Holder()
	timing.Logger, timing.Clock = slog.New(slog.DiscardHandler), p.system.leaseClock
	return alarm.New(alarm.Config{
		Service: p.Service, Path: p.Alarm,
		CallTimeout: p.HangTimeout, StartTimeout: p.routeTimeout(), ClusterTimeout: p.clusterTimeout(),
		Cluster: p.cluster, Holder: timing, Clock: p.system.clock, Log: p.Log, Metrics: p.metrics,
		Pace: pace.NewBackground(p.admission.pacer.CatchUp, func(ctx context.Context) bool {
			run := p.app.Load()
			return run != nil && run.Probe(ctx)
		}),
		Suspended: p.quarantine.suspension, LongestSuspended: p.quarantine.longestSuspended,
		Fit: func() alarm.Replica {
			inst := p.current.Load()
			if inst == nil || inst.ended() || !p.health.current.Load().TakesKeys {
				return nil
			}
			return alarmReplica{inst.replica}
		},
	})
}

type alarmReplica struct{ replica *ondemand.Replica[tenant] }

func (r alarmReplica) Owner() string { return r.replica.Holder().Owner() }

func (r alarmReplica) Peers() []ondemand.Peer { return r.replica.Membership().Peers }

func (r alarmReplica) Claim(ctx context.Context, key string) (*tenantdb.Database, error) {
	route, err := r.replica.Claim(ctx, key)
	if err != nil {
		return nil, err
	}
	if route.Lease == nil { // the route may be from the cache
		r.replica.Invalidate(route)
		return nil, nil
	}
	defer route.Done()
	return route.State.database, nil
}

// openAlarms follows the opening of a tenant's database.
func (inst *instance) openAlarms(ctx context.Context, t *tenant) (err error) {
	if inst.alarms != nil {
		t.alarms, err = inst.alarms.Open(ctx, inst.leaseKey(t.key), t.database)
	}
	switch {
	case errors.Is(err, alarm.ErrNothingToWake): // a request that has joined the start can try again
		return tenantError{fmt.Errorf("%w: %w", errInterrupted, err)}
	case err != nil:
		return fmt.Errorf("%w: %w", errNoDatabase, err)
	}
	return nil
}

// runAlarms delivers a tenant's alarms until ctx ends. cut also ends a call in progress. wait must be called in any case.
func (inst *instance) runAlarms(ctx context.Context, t *tenant) (cut, wait func()) {
	if t.alarms == nil {
		return func() {}, func() {}
	}
	enter := func() alarm.Route {
		route, isLocal := inst.replica.Local(inst.leaseKey(t.key))
		if isLocal && route.State == t {
			return alarmRoute{route, inst}
		}
		if isLocal {
			route.Done()
		}
		return nil
	}
	ctx, stop := context.WithCancel(ctx)
	calling, cutCalls := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { t.alarms.Deliver(ctx, calling, enter) })
	return cutCalls, func() {
		stop()
		running.Wait()
		cutCalls()
	}
}

type alarmRoute struct {
	*ondemand.Route[tenant]
	instance *instance
}

func (r alarmRoute) Serving() context.Context { return r.Context }

func (r alarmRoute) Send(ctx context.Context) (status int, err error) {
	inst, t := r.instance, r.State
	// Nobody has to repeat this request, so one that crashes the application would reach all replicas in turn.
	inst.starting.Store(t, nil)
	defer inst.starting.Delete(t)
	began := inst.now()
	status, err = t.server.Notify(ctx, inst.Alarm, t.eventHeader("alarm"))
	inst.logAlarm(r.Lease, status, inst.now()-began)
	switch {
	case errors.Is(err, httponce.ErrMaybeExecuted):
		t.cuts.noteAny(inst.now())
		// The key remains a suspect until the application has survived, or the suspects are in quarantine.
		if (ctx.Err() == nil || inst.ended()) && !wakeup.Sleep(inst.alive, crashNoticeTime) {
			<-inst.retirement.quarantined
		}
	case status == http.StatusMisdirectedRequest && inst.Callback != "":
		wakeup.Signal(t.unknownToApp)
	}
	return status, err
}
