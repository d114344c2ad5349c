package alarm

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/ondemand"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/proxy/internal/pace"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb"
)

const (
	// maxChecks limits the tenants that are being examined, or are waiting for their turn to start.
	maxChecks = 32
	// maxAlarmSleep limits a wait for a time of day, which the timers do not follow if the clock is set.
	maxAlarmSleep = time.Minute
)

// Config has no optional fields.
type Config struct {
	// Service precedes each tenant in the keys of leases. Path is that of the application's handler, for messages.
	Service, Path string
	// CallTimeout limits a tenant's first call, StartTimeout its start, and ClusterTimeout a request to the cluster.
	CallTimeout, StartTimeout, ClusterTimeout time.Duration

	Cluster ondemand.Store
	// Holder is for the waker's lease.
	Holder holder.Config
	// Fit returns the proxy's replica if that takes keys, and otherwise nil.
	Fit func() Replica
	// Pace admits starts and calls.
	Pace *pace.Background
	// Suspended returns for how long a key's alarms must wait, because the application has crashed.
	// LongestSuspended returns for how long any key's have been waiting so.
	Suspended        func(key string) time.Duration
	LongestSuspended func() time.Duration

	Clock   lease.Clock
	Log     *slog.Logger
	Metrics prometheus.Registerer
}

// Replica starts tenants.
type Replica interface {
	// Owner is its name in the cluster.
	Owner() string
	Peers() []ondemand.Peer
	// Claim starts a free key here, and returns its database. That is nil if another replica seems to have the key.
	Claim(ctx context.Context, key string) (*tenantdb.Database, error)
}

// Route keeps a tenant in use for one call. Its first three methods are those of [ondemand.Route].
type Route interface {
	Check() error
	Approve()
	Done()
	// Serving returns a context that ends when the key is cut.
	Serving() context.Context
	// Send sends the request, and returns its status.
	Send(context.Context) (status int, err error)
}

// Service delivers the alarms of one proxy, and outlives restarts of the application. tenant.go calls the application for
// the tenants that are here, and waker.go starts those that have no owner. It is safe for concurrent use.
type Service struct {
	config Config
	store  *tenantdb.Manager // set by Run

	hasAllNotes bool // only wakerLoop uses it

	checks   chan struct{} // a semaphore; see maxChecks
	starting chan struct{} // a mutex, so that calls wait for their turn behind only one start
	results  *prometheus.CounterVec
	lateness prometheus.Histogram

	reminded chan struct{} // wakes startLoop
	isWaker  atomic.Bool
	wasFull  atomic.Bool // a start has found no room since the waker last looked
	waking   sync.Map    // the keys that are being started for a note, each with the context of that claim

	mu    sync.Mutex
	queue Queue
	due   map[*Tenant]time.Time // the first alarm of each tenant here that has one
}

// These are the values of the label "result".
const (
	alarmDone     = "done"
	alarmStillDue = "still_due"
	alarmFailed   = "failed"
)

// New returns a service that starts no tenant until [Service.Run].
func New(c Config) *Service {
	a := &Service{
		config:   c,
		checks:   make(chan struct{}, maxChecks),
		starting: make(chan struct{}, 1),
		reminded: make(chan struct{}, 1),
		due:      map[*Tenant]time.Time{},
	}
	factory := promauto.With(c.Metrics)
	a.results = factory.NewCounterVec(prometheus.CounterOpts{
		Name: "leasenode_proxy_alarm_calls_total",
		Help: "Requests to the path of --alarm, by their effect on the alarms that were due.",
	}, []string{"result"})
	for _, result := range []string{alarmDone, alarmStillDue, alarmFailed} {
		a.results.WithLabelValues(result)
	}
	a.lateness = factory.NewHistogram(prometheus.HistogramOpts{
		Name:    "leasenode_proxy_alarm_lateness_seconds",
		Help:    "Time from an alarm to its first call.",
		Buckets: prometheus.ExponentialBuckets(0.01, 2, 18),
	})
	factory.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "leasenode_proxy_alarm_overdue_seconds",
		Help: "Age of the oldest alarm that is due, among those that this proxy has to deliver or to start a tenant for.",
	}, func() float64 { return a.overdue().Seconds() })
	return a
}

// Run starts the tenants whose alarms are due, until ctx ends. It fails only for an invalid [Config].Holder.
func (a *Service) Run(ctx context.Context, store *tenantdb.Manager) error {
	h, err := holder.New(a.config.Cluster, a.config.Holder)
	if err != nil {
		return err
	}
	defer h.Close()
	a.store = store
	var starting sync.WaitGroup
	defer starting.Wait()
	starting.Go(func() { a.startLoop(ctx) })
	a.wakerLoop(ctx, h)
	return nil
}

func (a *Service) wall() time.Time { return a.config.Clock.Wall() }

func (a *Service) now() time.Duration { return a.config.Clock.Monotonic() }

func (a *Service) overdue() (longest time.Duration) {
	a.mu.Lock()
	defer a.mu.Unlock()
	now := a.wall()
	if first := a.queue.FirstDue(); !first.IsZero() {
		longest = now.Sub(first)
	}
	for _, first := range a.due {
		longest = max(longest, now.Sub(first))
	}
	return max(longest, a.config.LongestSuspended())
}

// sleepUntil waits for a time of day, or else for a signal. A zero time never comes. It may return early.
func (a *Service) sleepUntil(ctx context.Context, at time.Time, signal <-chan struct{}) {
	var timeout <-chan time.Time
	if !at.IsZero() {
		timeout = time.After(min(at.Sub(a.wall()), maxAlarmSleep))
	}
	select {
	case <-timeout:
	case <-signal:
	case <-ctx.Done():
	}
}
