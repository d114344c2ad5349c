package watch

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc"

	"github.com/leasenode/leasenode/api/internal/sendbudget"
	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/state/query"
	"github.com/leasenode/leasenode/lease"
)

// Options configure the watches of a node. A zero field has its default.
type Options struct {
	// ProgressInterval is how often an idle watch sends its position. A watch fails after two consecutive
	// intervals without a leader, or one on a stalled node (see [Config.Stalled]). Default: 4 s, because the
	// protocol guarantees a message every 5 s.
	ProgressInterval time.Duration
	// SendTimeout limits the time that a client takes to read a message, and the time that a
	// message waits for the send budget. Default: 30 s.
	SendTimeout time.Duration
	// SendBudget limits the bytes that clients have not read yet, in watches and paged reads together. One
	// connection can use an eighth of it. Default: 64 MiB, enough for 2,000 clients that stop reading during a
	// "listing", the current records with which a watch can begin.
	SendBudget int
	// A page of a listing has at most ListRecords records, and ListBytes of keys, owners and
	// attributes unless a single record is larger. Each client that stops reading keeps
	// that much in memory. Default: 250 and 24 KiB.
	ListRecords, ListBytes int
	// ListExamined limits the keys that a page examines, so that a listing with few hits does not
	// hold the read transaction for long. Default: 20,000.
	ListExamined int
	// BatchBytes is how much of SendBudget is reserved for a message of events, unless a single log entry needs more.
	// Default: 128 KiB.
	BatchBytes int
}

// WithDefaults returns o with its zero fields set to the defaults.
func (o Options) WithDefaults() Options {
	return Options{
		ProgressInterval: cmp.Or(o.ProgressInterval, 4*time.Second),
		SendTimeout:      cmp.Or(o.SendTimeout, 30*time.Second),
		SendBudget:       cmp.Or(o.SendBudget, 64<<20),
		ListRecords:      cmp.Or(o.ListRecords, 250),
		ListBytes:        cmp.Or(o.ListBytes, 24<<10),
		ListExamined:     cmp.Or(o.ListExamined, 20_000),
		BatchBytes:       cmp.Or(o.BatchBytes, 128<<10),
	}
}

// Backend is the part of a node that watches read. All methods are safe for concurrent use
// and do not wait.
type Backend interface {
	ClusterID() string
	Get(key string) (query.View, error)
	List(q query.List) (query.ListView, error)
	// EventLog returns the events of the node's state; nil if there is none yet.
	EventLog() EventLog
}

// EventLog has the events of applied log entries. All methods are safe for concurrent use.
type EventLog interface {
	// Watch returns a watcher of the events after the log entry at index after, which may be
	// in the future. Errors: [*query.GoneError], [query.ErrClosed].
	Watch(selection query.KeyFilter, after uint64) (query.Watcher, error)
	// Head returns the last log entry whose events are all here.
	Head() query.Head
	// Await blocks until the head reaches index. If ctx is done first, it returns the cause.
	Await(ctx context.Context, index uint64) error
}

// Config connects a [Server] to its node. All fields are required.
type Config struct {
	ID      string
	Backend func() Backend
	// Serving reports whether the node leads or knows a leader.
	Serving func() bool
	// Stalled reports whether the node is behind and has applied nothing for several seconds.
	Stalled func() bool
	// LeaderIndex returns the leader's applied index, which covers everything acknowledged before the call. On
	// timeout it returns [lease.ErrUnavailable].
	//
	// It must confirm the leadership with a quorum. A watch rejects a position beyond this index as invalid,
	// and the index of a deposed leader could be too low.
	LeaderIndex func(ctx context.Context) (uint64, error)
	// Throttled counts the watches that wait because too many messages are being built.
	Throttled prometheus.Gauge
}

// maxEncoding limits the messages built concurrently. Building one takes about ten times its size
// in memory.
const maxEncoding = 16

// Server serves the watches of one node. It is safe for concurrent use.
type Server struct {
	node    Config
	options Options
	// encodingSlots has a token for each message that is being built.
	encodingSlots chan struct{}
	// leaderIndex coalesces the queries to the leader.
	leaderIndex coalescer

	open   prometheus.Gauge
	events prometheus.Counter
	slow   prometheus.Counter
}

// NewServer returns a server that registers its metrics with registry.
func NewServer(n Config, o Options, registry prometheus.Registerer) (*Server, error) {
	s := &Server{
		node:          n,
		options:       o.WithDefaults(),
		encodingSlots: make(chan struct{}, maxEncoding),
		open: prometheus.NewGauge(prometheus.GaugeOpts{
			Name: "leasenode_watchers",
			Help: "Open watches on this node.",
		}),
		events: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "leasenode_watch_events_total",
			Help: "Events sent to watchers, counted once per watcher.",
		}),
		slow: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "leasenode_slow_watchers_total",
			Help: "Watches canceled because the client read too slowly.",
		}),
	}
	for _, c := range []prometheus.Collector{s.open, s.events, s.slow} {
		if err := registry.Register(c); err != nil {
			return nil, fmt.Errorf("register watch metrics: %w", err)
		}
	}
	return s, nil
}

// Caller is the client of a watch.
type Caller struct {
	// Conn is the connection of the stream, against whose budget the messages count.
	Conn *sendbudget.Conn
	// AcquireSlot waits until the client is below its limit of messages that are built at once. The watch calls done()
	// promptly, to free the slot.
	AcquireSlot func(ctx context.Context) (done func(), err error)
}

// Watch serves a valid request until its client or the node ends it.
func (s *Server) Watch(
	r lease.WatchRequest,
	stream grpc.ServerStreamingServer[leasepb.WatchResponse],
	client Caller,
) error {
	w := &watch{
		server:       s,
		node:         s.node,
		eventLog:     s.node.Backend().EventLog(),
		stream:       stream,
		client:       client,
		request:      r,
		selection:    query.KeyFilter{Key: r.Key, Prefix: r.Prefix, Renewals: r.Renewals},
		sentPosition: r.After,
	}
	if w.eventLog == nil {
		return fmt.Errorf("%s: node %q does not serve watches: %w", w.operation(), s.node.ID, lease.ErrUnavailable)
	}

	s.open.Inc()
	defer s.open.Dec()
	err := w.clientError(w.run(stream.Context()))
	if _, slow := errors.AsType[*protocol.WatchTooSlowError](err); slow {
		s.slow.Inc()
	}
	return err
}
