package tenants

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/leasenode/leasenode/internal/base/wakeup"
)

// This file generates the client traffic of the mixed and leader phases. Tenants are numbered, and each kind of
// request has 15 of them: tenants 0 to 14 get the load's first kind, 15 to 29 the second, and so on. Every tenant
// also gets frequent short requests, whose latency shows how long the tenant was unavailable.

// kind is a kind of request.
type kind string

const (
	short       kind = "short requests"
	long        kind = "10 s requests"
	longPolls   kind = "long polls"
	streams     kind = "streamed answers"
	webSockets  kind = "WebSockets"
	overlapping kind = "overlapping 10 s requests"
)

const (
	tenantsPerKind = 15
	longDuration   = 10 * time.Second
	pollDuration   = 25 * time.Second // longer than a proxy waits for requests before it moves a tenant
	// shortInterval is the pause between a tenant's short requests. An outage can begin during that pause, so it
	// may be this much longer than measured.
	shortInterval = 250 * time.Millisecond
	// retryBackoff keeps a client that fails immediately from spinning.
	retryBackoff = 100 * time.Millisecond
	// warmUp covers the delays with which startClients starts the clients: up to longDuration, and half as much
	// again for overlapping requests.
	warmUp = longDuration * 3 / 2
)

// load is the clients of one service.
type load struct {
	service *service
	kinds   []kind
	stop    chan struct{}
	clients sync.WaitGroup

	mu      sync.Mutex
	history history // needs no lock after underLoad returns
}

// newLoads starts a service with callbacks and one without, and returns an idle load for each.
//
// Callbacks are the requests with which a proxy tells its application to start and stop a tenant.
func (t *trial) newLoads(ctx context.Context, kinds ...kind) ([]*load, error) {
	var loads []*load
	for _, m := range []mode{withCallbacks, withoutCallbacks} {
		s, err := t.newService(m)
		if err != nil {
			return nil, err
		}
		if err := s.startReplicas(ctx); err != nil {
			return nil, err
		}
		if err := s.startBalancer(ctx); err != nil {
			return nil, err
		}
		loads = append(loads, &load{service: s, kinds: kinds, stop: make(chan struct{})})
	}
	return loads, nil
}

// underLoad calls disturb while the loads run. It then waits for the requests in progress, so
// that one that hangs is counted.
func underLoad(ctx context.Context, loads []*load, disturb func() error) error {
	for _, l := range loads {
		for tenant := range l.tenants() {
			// The first request decides where a tenant lives. The load balancer uses the replicas in turn, so
			// sending these requests one by one spreads each kind evenly.
			l.send(ctx, tenant, short)
			l.startClients(ctx, tenant)
		}
	}
	wakeup.Sleep(ctx, warmUp)
	err := disturb()
	for _, l := range loads {
		close(l.stop)
	}
	for _, l := range loads {
		l.clients.Wait()
		err = errors.Join(err, l.service.proxies.Exited())
	}
	return err
}

// figure returns the name of a figure in this service's column of the report.
func (l *load) figure(row string) string {
	if l.service.mode == withCallbacks {
		return "with callbacks, " + row
	}
	return "without callbacks, " + row
}

func (l *load) tenants() int { return len(l.kinds) * tenantsPerKind }

// startClients starts a tenant's clients: one for short requests, and one for the tenant's kind. For overlapping
// requests, a third runs half a request behind, so that the tenant is never idle.
func (l *load) startClients(ctx context.Context, tenant int) {
	start := func(k kind, delay time.Duration) {
		l.clients.Go(func() {
			l.sleep(delay)
			l.requestLoop(ctx, tenant, k)
		})
	}
	// Stagger the tenants, so that a disturbance meets requests of every age.
	offset := longDuration * time.Duration(tenant%tenantsPerKind) / tenantsPerKind
	k := l.kinds[tenant/tenantsPerKind]
	start(short, offset)
	if k != short {
		start(k, offset)
	}
	if k == overlapping {
		start(k, offset+longDuration/2)
	}
}

// requestLoop sends one request after another until the load stops.
func (l *load) requestLoop(ctx context.Context, tenant int, k kind) {
	for !l.stopped() {
		o := l.send(ctx, tenant, k)
		switch {
		case k == short:
			l.sleep(shortInterval)
		case o.err != nil:
			l.sleep(retryBackoff)
		}
	}
}

// newTenantLoop sends a short request to a new tenant every second.
func (l *load) newTenantLoop(ctx context.Context) {
	for tenant := l.tenants(); !l.stopped(); tenant++ {
		l.send(ctx, tenant, short)
		l.sleep(time.Second)
	}
}

// send makes one request, and adds its outcome to the history.
func (l *load) send(ctx context.Context, tenant int, k kind) outcome {
	s := l.service
	o := outcome{tenant: tenant, kind: k, began: time.Now()}
	switch k {
	case short:
		o.err = s.wait(ctx, tenant, 0)
	case long, overlapping:
		o.err = s.wait(ctx, tenant, longDuration)
	case longPolls:
		o.err = s.wait(ctx, tenant, pollDuration)
	case streams:
		o.err = s.stream(ctx, tenant)
	case webSockets:
		o.err = s.chat(ctx, tenant, l.stop)
	}

	o.took = time.Since(o.began)
	delayed := k == short && o.took > delayMax
	if o.err != nil || delayed {
		s.trial.logf("%s: %v", s.mode, o)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.history = append(l.history, o)
	return o
}

func (l *load) sleep(d time.Duration) {
	select {
	case <-l.stop:
	case <-time.After(d):
	}
}

func (l *load) stopped() bool {
	select {
	case <-l.stop:
		return true
	default:
		return false
	}
}
