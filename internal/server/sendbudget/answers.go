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

// maxExcess is how often an [ResponseBudget] can be used for a moment: up to it, a connection is
// closed only if its client has taken nothing for a second.
const maxExcess = 2

// ResponseBudget is a number of bytes for answers to calls that clients have not read yet. All
// methods, and those of its connections, are safe for concurrent use.
//
// No answer waits until another client reads, or is refused because one does not: renewals keep
// owners alive. So when the budget is exceeded, the connections that have left the most
// bytes unread for the longest time are closed.
type ResponseBudget struct {
	bytes     int
	logger    hclog.Logger
	evictions prometheus.Counter

	mu     sync.Mutex
	unread int
	making room // for the reserved answers of all connections, until they are made
	// unreadConns has the connections with unread answers.
	unreadConns map[*ResponseConn]struct{}
	// searched is when slow connections were last looked for.
	searched time.Time
}

// NewResponseBudget returns a budget of that many bytes. It registers its metrics with registry.
func NewResponseBudget(bytes int, logger hclog.Logger, registry prometheus.Registerer) (*ResponseBudget, error) {
	b := &ResponseBudget{bytes: bytes, logger: logger, unreadConns: map[*ResponseConn]struct{}{}, making: room{limit: bytes}}
	b.evictions = prometheus.NewCounter(prometheus.CounterOpts{
		Name: "leasenode_unread_connections_closed_total",
		Help: "Client connections closed because their answers were not read while the budget for unread answers was exceeded.",
	})
	unread := prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "leasenode_unread_response_bytes",
		Help: "Bytes of answers to calls, without pages, not yet written to the connections of their clients.",
	}, func() float64 {
		b.mu.Lock()
		defer b.mu.Unlock()
		return float64(b.unread)
	})
	for _, c := range []prometheus.Collector{b.evictions, unread} {
		if err := registry.Register(c); err != nil {
			return nil, fmt.Errorf("register the metrics of unread answers: %w", err)
		}
	}
	return b, nil
}

// Wrap returns conn as a connection whose answers count.
func (b *ResponseBudget) Wrap(conn net.Conn) *ResponseConn {
	return &ResponseConn{Conn: conn, budget: b, room: room{limit: b.bytes}}
}

// evict closes slow connections if the budget is exceeded.
func (b *ResponseBudget) evict() {
	b.mu.Lock()
	slow := b.takeSlowLocked(time.Now())
	b.mu.Unlock()
	for _, c := range slow {
		b.logger.Warn("closing a client connection: its answers are not read, and the budget for unread answers is exceeded", "client", c.RemoteAddr())
		b.evictions.Inc()
		_ = c.Conn.Close()
	}
}

// takeSlowLocked returns the connections to close, and no longer counts their answers. It returns
// none while the budget is not exceeded.
func (b *ResponseBudget) takeSlowLocked(now time.Time) []*ResponseConn {
	if b.unread <= b.bytes || b.unread <= maxExcess*b.bytes && now.Sub(b.searched) < evictInterval {
		return nil
	}
	b.searched = now
	held := map[*ResponseConn]float64{}
	for c := range b.unreadConns {
		held[c] = now.Sub(c.readAt).Seconds() * float64(c.unread)
	}
	var slow []*ResponseConn
	for _, c := range slices.SortedFunc(maps.Keys(held), func(x, y *ResponseConn) int { return cmp.Compare(held[y], held[x]) }) {
		switch {
		case b.unread <= b.bytes-b.bytes/evictShare:
			return slow
		case b.unread > maxExcess*b.bytes, now.Sub(c.readAt) >= slowAfter:
			c.evicted.Store(true)
			c.forgetLocked()
			slow = append(slow, c)
		}
	}
	return slow
}
