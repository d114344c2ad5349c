package sendbudget

import (
	"context"
	"fmt"
	"net"
	"slices"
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
	// evictor has a token while one of the waiters evicts slow connections.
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

// Priority orders the waiters of an exhausted budget.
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

// pendingRequest is a request that waits.
type pendingRequest struct {
	Request
	granted chan *Reservation // buffered
}

// Reserve returns a reservation for a message on c. It waits while the budget or the share of c is
// exhausted; connections are served round-robin. The caller must send the message or release the
// reservation. It returns [lease.ErrUnavailable] after the timeout, or the cause if ctx is done.
func (c *Conn) Reserve(ctx context.Context, r Request) (*Reservation, error) {
	b := c.budget
	b.mu.Lock()
	if r.MinBytes <= SmallBytes || !b.hasWaitersAheadLocked(r.Priority) {
		if granted := c.tryReserveLocked(r); granted != nil {
			b.mu.Unlock()
			return granted, nil
		}
	}

	w := c.enqueueLocked(r)
	b.serveLocked() // waiters ahead may be blocked only by their own shares
	b.mu.Unlock()

	exhausted := fmt.Errorf("the send budget of %d bytes is exhausted: %w", b.bytes, lease.ErrUnavailable)
	ctx, cancel := context.WithTimeoutCause(ctx, r.Timeout, exhausted)
	defer cancel()
	if granted := b.await(ctx, w); granted != nil {
		return granted, nil
	}
	c.withdraw(w)
	return nil, context.Cause(ctx)
}

// hasWaitersAheadLocked reports whether any request with priority p or a higher one is waiting.
func (b *Budget) hasWaitersAheadLocked(p Priority) bool {
	if len(b.waiting[Reader]) > 0 {
		return true
	}
	return p != Reader && len(b.waiting[Unproven]) > 0
}

// enqueueLocked adds r to the waiters of c, and c to the waiting connections of the budget.
func (c *Conn) enqueueLocked(r Request) *pendingRequest {
	w := &pendingRequest{Request: r, granted: make(chan *Reservation, 1)}
	c.waiters[r.Priority] = append(c.waiters[r.Priority], w)
	if len(c.waiters[r.Priority]) == 1 {
		c.budget.waiting[r.Priority] = append(c.budget.waiting[r.Priority], c)
	}
	return w
}

// await returns the reservation for w, or nil if ctx ends before.
//
// The budget has no goroutine of its own. Instead, the waiter that gets the evictor token closes
// slow connections periodically. When it returns, another waiter takes over.
func (b *Budget) await(ctx context.Context, w *pendingRequest) *Reservation {
	b.throttled.Inc()
	defer b.throttled.Dec()
	evictor := b.evictor
	var tick <-chan time.Time
	for {
		select {
		case r := <-w.granted:
			return r
		case <-ctx.Done():
			return nil
		case evictor <- struct{}{}:
			defer func() { <-b.evictor }()
			ticker := time.NewTicker(evictInterval)
			defer ticker.Stop()
			tick = ticker.C
			evictor = nil // disables this case
		case <-tick:
			b.evict(time.Now())
		}
	}
}

// withdraw removes w, and releases what it was granted meanwhile.
func (c *Conn) withdraw(w *pendingRequest) {
	b := c.budget
	b.mu.Lock()
	if at := slices.Index(c.waiters[w.Priority], w); at >= 0 {
		c.waiters[w.Priority] = slices.Delete(c.waiters[w.Priority], at, at+1)
		if len(c.waiters[w.Priority]) == 0 {
			b.waiting[w.Priority] = slices.DeleteFunc(b.waiting[w.Priority], func(other *Conn) bool {
				return other == c
			})
		}
		b.serveLocked()
	}
	b.mu.Unlock()

	select {
	case r := <-w.granted:
		r.Release()
	default:
	}
}

// fitsLocked reports whether n more bytes fit the shares of c and its client, and the budget. A
// single message always fits.
func (c *Conn) fitsLocked(n int) (share, budget bool) {
	b := c.budget
	budgetLimit := b.bytes
	connLimit := b.bytes / connShare
	if n > SmallBytes {
		budgetLimit -= budgetLimit / smallShare // a large message must leave capacity for small ones
	} else {
		connLimit += connLimit / smallShare // a small message may exceed the share a little
	}

	fitsConn := c.used == 0 || c.used+n <= connLimit
	share = fitsConn && c.clientFitsLocked(n)
	budget = b.used == 0 || b.used+n <= budgetLimit
	return share, budget
}

// clientFitsLocked reports whether n more bytes are within the share of c's client.
func (c *Conn) clientFitsLocked(n int) bool {
	used := c.budget.clients[c.client]
	share := c.budget.bytes / clientShare
	if n <= SmallBytes {
		share += share / smallShare
	}
	return used == 0 || used+n <= share
}

// useLocked adjusts the usage of c by n, which may be negative.
func (c *Conn) useLocked(n int) {
	c.used += n
	c.budget.used += n
	c.budget.clients[c.client] += n
	if c.budget.clients[c.client] == 0 {
		delete(c.budget.clients, c.client)
	}
}

// tryReserveLocked returns nil if not even the minimum fits.
func (c *Conn) tryReserveLocked(want Request) *Reservation {
	for _, n := range []int{want.MaxBytes, want.MinBytes} {
		if share, budget := c.fitsLocked(n); share && budget {
			r := &Reservation{conn: c, bytes: n, done: make(chan struct{})}
			c.reservations[r] = struct{}{}
			c.budget.active[c] = struct{}{}
			c.useLocked(n)
			return r
		}
	}
	return nil
}

// serveLocked grants reservations to waiters: one for each waiting connection, then the next
// round. A waiter that only exceeds the share of its connection blocks that connection. One
// that exceeds the budget blocks everybody, so that it is not overtaken forever.
func (b *Budget) serveLocked() {
	for p := range b.waiting {
		blocked := 0 // connections in a row whose share is used up
		for blocked < len(b.waiting[p]) {
			c := b.waiting[p][0]
			w := c.waiters[p][0]
			share, budget := c.fitsLocked(w.MinBytes)
			if share && !budget {
				return
			}

			b.waiting[p] = b.waiting[p][1:]
			if share {
				w.granted <- c.tryReserveLocked(w.Request)
				c.waiters[p] = c.waiters[p][1:]
				blocked = 0
			} else {
				blocked++
			}
			if len(c.waiters[p]) > 0 {
				b.waiting[p] = append(b.waiting[p], c)
			}
		}
	}
}
