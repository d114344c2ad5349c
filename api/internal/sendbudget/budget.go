package sendbudget

import (
	"context"
	"fmt"
	"net"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/leasenode/leasenode/lease"
)

const (
	// SmallBytes is the size of a small message: a few events at most. A part of the budget is
	// for small messages only, so that they do not wait for large ones.
	SmallBytes = 4 << 10
	// One connection may use 1/connShare of the budget.
	connShare = 8
	// 1/smallShare of the budget is reserved for small messages.
	smallShare = 8
	// One client may use 1/clientShare of the budget, so it cannot block others however many
	// connections it opens.
	clientShare = 2
)

// Config configures a [Budget] or a [ResponseBudget]. All fields are required.
type Config struct {
	// Bytes is the size of the budget.
	Bytes  int
	Logger hclog.Logger
	// Throttled counts the calls that wait for a reservation.
	Throttled prometheus.Gauge
}

// Budget limits the bytes of messages that clients have not read. It, its connections and its
// reservations are safe for concurrent use.
//
// A sender reserves a message's bytes before it builds the message. The reservation must fit three limits, each
// of which is a little higher for small messages. For example, with a budget of 64 MiB:
//
//	                       large message   small message
//	the connection's share      8 MiB           9 MiB
//	the client's share         32 MiB          36 MiB
//	the whole budget           56 MiB          64 MiB
//
// A request that does not fit becomes a "waiter". Whenever bytes are released, serveLocked in queue.go grants
// them to waiters. Meanwhile, evict.go closes the connections that do not read.
type Budget struct {
	bytes     int
	logger    hclog.Logger
	throttled prometheus.Gauge
	evictions prometheus.Counter

	mu   sync.Mutex
	used int
	// clients holds the non-zero usage of each client, over all its connections.
	clients map[string]int
	// active has the connections with reservations.
	active map[*Conn]struct{}
	// waiting has the connections with waiters, by priority, in the order in which they are
	// served.
	waiting [priorities][]*Conn
	// evictor is a lock, taken by sending to it, so that only one waiter at a time closes slow connections.
	evictor chan struct{}
}

// New returns an unused budget. It registers its metrics with registry.
func New(cfg Config, registry prometheus.Registerer) (*Budget, error) {
	b := &Budget{
		bytes:     cfg.Bytes,
		logger:    cfg.Logger,
		throttled: cfg.Throttled,
		clients:   map[string]int{},
		active:    map[*Conn]struct{}{},
		evictor:   make(chan struct{}, 1),
	}

	b.evictions = prometheus.NewCounter(prometheus.CounterOpts{
		Name: "leasenode_slow_watch_connections_closed_total",
		Help: "Client connections closed because their watches or pages were not read " +
			"while others waited for the send budget.",
	})

	pending := prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "leasenode_watch_send_pending_bytes",
		Help: "Bytes of watch messages, and of pages, not yet written to their connections.",
	}, func() float64 { return float64(b.usedBytes()) })

	for _, c := range []prometheus.Collector{b.evictions, pending} {
		if err := registry.Register(c); err != nil {
			return nil, fmt.Errorf("register send budget metrics: %w", err)
		}
	}
	return b, nil
}

func (b *Budget) usedBytes() int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.used
}

// Wrap returns conn as a connection whose messages count for the client of that name.
func (b *Budget) Wrap(conn net.Conn, client string) *Conn {
	return &Conn{Conn: conn, client: client, budget: b, reservations: map[*Reservation]struct{}{}}
}

// Priority orders the waiters of an exhausted budget. Reader goes first, because a client that reads soon
// returns its bytes.
type Priority uint8

const (
	// Reader is for connections that are known to read what they get.
	Reader Priority = iota
	// Unproven is for connections that may have read nothing yet.
	Unproven
	priorities // the number of priorities
)

// Request describes a reservation.
type Request struct {
	// The reservation has MaxBytes if they are available, and otherwise MinBytes.
	MinBytes, MaxBytes int
	Priority           Priority
	// Timeout is the longest time to wait for the reservation.
	Timeout time.Duration
}

// Reserve returns a reservation for a message on c. It waits while the budget or the share of c is
// exhausted; connections are served round-robin. The caller must send the message or release the
// reservation. It returns [lease.ErrUnavailable] after the timeout, or the cause if ctx is done.
func (c *Conn) Reserve(ctx context.Context, r Request) (*Reservation, error) {
	b := c.budget
	b.mu.Lock()
	mayOvertake := r.MinBytes <= SmallBytes
	if mayOvertake || !b.hasWaitersAheadLocked(r.Priority) {
		if granted := c.tryReserveLocked(r); granted != nil {
			b.mu.Unlock()
			return granted, nil
		}
	}

	w := c.enqueueLocked(r)
	// The budget may have room for w now, if the waiters ahead of it are blocked only by their own shares.
	b.serveLocked()
	b.mu.Unlock()

	exhaustedErr := fmt.Errorf("the send budget of %d bytes is exhausted: %w", b.bytes, lease.ErrUnavailable)
	ctx, cancel := context.WithTimeoutCause(ctx, r.Timeout, exhaustedErr)
	defer cancel()
	if granted := b.await(ctx, w); granted != nil {
		return granted, nil
	}
	c.withdraw(w)
	return nil, context.Cause(ctx)
}

// fit says which of the three limits have capacity for a request.
type fit struct{ conn, client, budget bool }

// shares reports whether the request fits the shares of both its connection and its client.
func (f fit) shares() bool { return f.conn && f.client }

// fitsLocked reports, for each of the three limits, whether c may reserve n more bytes.
func (c *Conn) fitsLocked(n int) fit {
	b := c.budget
	connLimit := b.bytes / connShare
	clientLimit := b.bytes / clientShare
	budgetLimit := b.bytes
	if n <= SmallBytes { // a small message may exceed the shares a little
		connLimit += connLimit / smallShare
		clientLimit += clientLimit / smallShare
	} else { // a large message must leave capacity for small ones
		budgetLimit -= budgetLimit / smallShare
	}

	// While nothing counts against a limit, any size fits. Otherwise a message larger than the limit could never be sent.
	fits := func(used, limit int) bool { return used == 0 || used+n <= limit }
	return fit{
		conn:   fits(c.used, connLimit),
		client: fits(b.clients[c.client], clientLimit),
		budget: fits(b.used, budgetLimit),
	}
}

// addUsageLocked adjusts the usage of c by n, which may be negative.
func (c *Conn) addUsageLocked(n int) {
	c.used += n
	c.budget.used += n
	c.budget.clients[c.client] += n
	if c.budget.clients[c.client] == 0 {
		delete(c.budget.clients, c.client)
	}
}

// tryReserveLocked reserves MaxBytes if they fit, or else MinBytes. It returns nil if neither does.
func (c *Conn) tryReserveLocked(want Request) *Reservation {
	for _, n := range []int{want.MaxBytes, want.MinBytes} {
		if fits := c.fitsLocked(n); fits.shares() && fits.budget {
			r := &Reservation{conn: c, bytes: n, done: make(chan struct{})}
			c.reservations[r] = struct{}{}
			c.budget.active[c] = struct{}{}
			c.addUsageLocked(n)
			return r
		}
	}
	return nil
}
