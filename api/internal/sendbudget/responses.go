package sendbudget

import (
	"cmp"
	"fmt"
	"maps"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/prometheus/client_golang/prometheus"
)

// maxExcess times the size of a [ResponseBudget] is its hard limit.
const maxExcess = 2

// ResponseBudget limits the bytes of responses that clients have not read. It and its connections
// are safe for concurrent use.
//
// One client's slow reading must never delay or fail another's renewals. So instead of blocking
// when it is exceeded, the budget closes connections, the slowest first. With a budget of 64 MiB:
//
//	up to 64 MiB unread  nothing is closed
//	up to 128 MiB        connections that have read nothing for a second (slowAfter) are closed
//	above that           connections are closed even if they have read recently
//
// [ResponseConn] counts the responses, and calls evict when it exceeds the budget.
type ResponseBudget struct {
	bytes     int
	logger    hclog.Logger
	throttled prometheus.Gauge
	evictions prometheus.Counter

	mu       sync.Mutex
	unread   int       // bytes, on all connections
	building semaphore // reserved for responses being built, on all connections
	// unreadConns holds the connections with unread responses.
	unreadConns map[*ResponseConn]struct{}
	// searchedAt is the time of the last check for slow connections.
	searchedAt time.Time
}

// NewResponseBudget returns an unused budget. It registers its metrics with registry.
func NewResponseBudget(cfg Config, registry prometheus.Registerer) (*ResponseBudget, error) {
	b := &ResponseBudget{
		bytes:       cfg.Bytes,
		logger:      cfg.Logger,
		throttled:   cfg.Throttled,
		unreadConns: map[*ResponseConn]struct{}{},
		building:    semaphore{limit: cfg.Bytes},
	}

	b.evictions = prometheus.NewCounter(prometheus.CounterOpts{
		Name: "leasenode_unread_connections_closed_total",
		Help: "Client connections closed for not reading responses while the response budget was exceeded.",
	})

	unread := prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "leasenode_unread_response_bytes",
		Help: "Bytes of responses, excluding pages, not yet written to client connections.",
	}, func() float64 {
		b.mu.Lock()
		defer b.mu.Unlock()
		return float64(b.unread)
	})

	for _, c := range []prometheus.Collector{b.evictions, unread} {
		if err := registry.Register(c); err != nil {
			return nil, fmt.Errorf("register response budget metrics: %w", err)
		}
	}
	return b, nil
}

// Wrap returns a connection whose responses count against b.
func (b *ResponseBudget) Wrap(conn net.Conn) *ResponseConn {
	return &ResponseConn{Conn: conn, budget: b, capacity: semaphore{limit: b.bytes}}
}

// evict closes slow connections if the budget is exceeded.
func (b *ResponseBudget) evict() {
	b.mu.Lock()
	slow := b.takeSlowLocked(time.Now())
	b.mu.Unlock()
	for _, c := range slow {
		b.logger.Warn("closing slow client connection: unread responses exceed the response budget",
			"client", c.RemoteAddr())
		b.evictions.Inc()
		_ = c.Conn.Close()
	}
}

// takeSlowLocked returns the connections to close and stops counting their responses. It returns
// none unless the budget is exceeded.
func (b *ResponseBudget) takeSlowLocked(now time.Time) []*ResponseConn {
	if b.unread <= b.bytes {
		return nil
	}
	hardLimit := maxExcess * b.bytes
	searchedRecently := now.Sub(b.searchedAt) < evictInterval
	if searchedRecently && b.unread <= hardLimit {
		return nil
	}
	b.searchedAt = now

	// Free a little more than necessary, so that the next response does not exceed the budget again.
	target := b.bytes - b.bytes/evictDivisor
	var slow []*ResponseConn
	for _, c := range b.slowestLocked(now) {
		if b.unread <= target {
			break
		}
		if b.unread > hardLimit || now.Sub(c.readAt) >= slowAfter {
			c.evicted.Store(true)
			c.forgetLocked() // reduces b.unread
			slow = append(slow, c)
		}
	}
	return slow
}

// slowestLocked returns the connections with unread responses, the slowest first. It ranks them by
// their unread bytes times the seconds since their client last read.
func (b *ResponseBudget) slowestLocked(now time.Time) []*ResponseConn {
	slowness := map[*ResponseConn]float64{}
	for c := range b.unreadConns {
		slowness[c] = now.Sub(c.readAt).Seconds() * float64(c.unread)
	}
	return slices.SortedFunc(maps.Keys(slowness), func(x, y *ResponseConn) int {
		return cmp.Compare(slowness[y], slowness[x])
	})
}
