package node

import (
	"context"
	"errors"
	"net"
	"net/http"
	"sync"
	"sync/atomic"

	"github.com/gofrs/flock"
	"google.golang.org/grpc"

	"github.com/leasenode/leasenode/api"
	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/base/smallfile"
	"github.com/leasenode/leasenode/internal/base/tlsfiles"
	"github.com/leasenode/leasenode/internal/consensus/peer"
	"github.com/leasenode/leasenode/internal/consensus/storage"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/node/internal/jwtauth"
	"github.com/leasenode/leasenode/node/internal/tracing"
	"github.com/leasenode/leasenode/raftnet"
)

// Node is a running node. Its methods are safe for concurrent use.
//
// [Start] and [Node.Enter] fill in the fields, step by step. The servers already handle requests before raft starts, so
// the fields that are set or changed after that point are atomic.
type Node struct {
	cfg  Config
	deps Deps

	lock *flock.Flock // on the data directory
	// certificates secures client connections, and peerCertificates peer connections. Each is nil
	// without TLS.
	certificates, peerCertificates *tlsfiles.Source

	listeners listeners
	identity  *peer.Identity              // which node and cluster the data directory belongs to
	port      *peer.Port                  // carries all traffic between nodes
	backend   atomic.Pointer[api.Backend] // what the servers call; a placeholder until raft starts
	stores    *storage.Stores             // raft's log, vote and snapshots
	state     *fsm.FSM
	raft      atomic.Pointer[raftnet.Node] // nil until raft starts
	peers     *peerConns                   // gRPC connections to the other nodes
	health    *api.Health
	tracer    *tracing.Tracer
	policy    *policyFile      // nil without a policy
	issuers   *jwtauth.Issuers // the keys that verify the JWTs of clients

	// progress notices if this node stays behind the others in applying the log.
	progress progress
	// blocked is set while an operation such as a log write hangs. It also covers a leader, which is never behind.
	blocked atomic.Bool
	// disputed is set while the hash of this node's state differs from a voter's, and no quorum shows which is right.
	disputed atomic.Bool
	// apiAddrs has the API addresses, by ID, of the members that have responded in the latest round of monitorLoop.
	apiAddrs sync.Map
	// certificateExpired is set while the certificate for clients, or its CA, has expired.
	certificateExpired atomic.Bool
	// leaderChanged is how raft tells the API servers of a new leader. The node creates the channel, because the
	// servers start before raft.
	leaderChanged chan struct{}
	// cannotInit is set while the node waits to be added to a cluster, and says why.
	cannotInit atomic.Pointer[lease.InitError]

	servers       []*grpc.Server
	yield         func() // waits for a CPU as a client's request does
	metricsServer *http.Server
	web           *webServer

	ctx  context.Context // of the background goroutines; Close cancels it
	stop context.CancelFunc
	wg   sync.WaitGroup

	failOnce  sync.Once
	done      chan struct{} // closed after err is set
	err       error
	closeOnce sync.Once
	closeErr  error

	files smallfile.Reader // reads the certificates
}

// Open is [Start] followed by [Node.Enter]. ctx limits only the startup. On error, nothing is left
// running.
func Open(ctx context.Context, cfg Config, deps Deps) (*Node, error) {
	n, err := Start(ctx, cfg, deps)
	if err == nil {
		err = n.Enter(ctx)
	}
	if err != nil {
		return nil, err
	}
	return n, nil
}

// Start returns a node that serves its ports but has not joined a cluster yet. On error, nothing is
// left running.
func Start(ctx context.Context, cfg Config, deps Deps) (*Node, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	if deps.OpenStores == nil || deps.Logger == nil {
		return nil, errors.New("deps: is incomplete: call SystemDeps with a logger")
	}

	n := &Node{cfg: cfg, deps: deps, done: make(chan struct{}), leaderChanged: make(chan struct{}, 1)}
	n.ctx, n.stop = context.WithCancel(context.Background())
	err := n.runSteps(ctx,
		n.registerLogMetric,
		n.openTestClock,
		n.rejectExposure,
		n.openDirectory,
		n.listen,
		n.openPort,
		n.openTracing,
		n.openIssuers,
		n.serve,
	)
	if err != nil {
		return nil, err
	}
	n.wg.Go(n.reloadLoop)
	return n, nil
}

// Enter starts raft and returns once the node participates in its cluster. With an empty data
// directory, it first blocks until [Node.Init] is called on an initial member, the node is added,
// or ctx is done. After [ExitRolledBack], it likewise waits for the member that has reported the rollback.
// Call it once. An error closes the node.
func (n *Node) Enter(ctx context.Context) error {
	return n.runSteps(ctx, n.join, n.openState, n.openConsensus)
}

// runSteps runs steps of the startup in order. If one fails, it closes the node.
func (n *Node) runSteps(ctx context.Context, steps ...func(context.Context) error) error {
	for _, step := range steps {
		if err := step(ctx); err != nil {
			// The step may have failed because of a fatal error in the background. Report that too, but not twice.
			if cause := n.Err(); !errors.Is(err, cause) {
				err = errors.Join(err, cause)
			}
			return errors.Join(err, n.Close())
		}
	}
	return nil
}

func (n *Node) openTracing(ctx context.Context) (err error) {
	if n.cfg.OTLPEndpoint != "" {
		n.tracer, err = tracing.New(ctx, tracing.Config{
			Endpoint: n.cfg.OTLPEndpoint,
			NodeID:   n.cfg.ID,
			Logger:   n.deps.Logger.Named("trace"),
			Dial:     n.deps.DialService,
		})
	}
	return err
}

// fail records the first fatal error and closes Done.
func (n *Node) fail(err error) {
	n.failOnce.Do(func() {
		n.deps.Logger.Error("stopping after a fatal error", "error", err)
		n.err = err
		close(n.done)
	})
}

// Done returns a channel that is closed on a fatal error. The caller must still close the node.
func (n *Node) Done() <-chan struct{} { return n.done }

// Err returns the fatal error after Done is closed, and nil until then.
func (n *Node) Err() error {
	select {
	case <-n.done:
		return n.err
	default:
		return nil
	}
}

// Close rejects new requests, transfers leadership, waits for all goroutines and closes the node's
// files. It is idempotent.
func (n *Node) Close() error {
	n.closeOnce.Do(func() { n.closeErr = n.shutDown() })
	return n.closeErr
}

// shutDown closes whatever has been opened, since the startup may have failed at any step.
func (n *Node) shutDown() error {
	var errs []error
	if n.health != nil {
		n.health.Close()
	}
	n.stop()
	if r := n.raft.Load(); r != nil {
		errs = append(errs, r.Close())
	}

	// Stop the gRPC servers concurrently with the web server. A gRPC server's Stop waits for its calls, and a call that
	// came through the web server may be blocked until the web server has closed the connection.
	var stopping sync.WaitGroup
	for _, s := range n.servers {
		stopping.Go(s.Stop)
	}
	if n.metricsServer != nil {
		errs = append(errs, n.metricsServer.Close())
	}
	if n.web != nil {
		errs = append(errs, n.web.close())
	}
	stopping.Wait()
	if n.peers != nil {
		errs = append(errs, n.peers.close())
	}
	if n.port != nil {
		errs = append(errs, n.port.Close())
	}
	n.wg.Wait()
	if n.issuers != nil {
		n.issuers.Close()
	}
	errs = append(errs, n.tracer.Close())
	if n.state != nil {
		errs = append(errs, n.state.Close())
	}
	if n.stores != nil {
		errs = append(errs, n.stores.Close())
	}
	errs = append(errs, n.release())
	return errors.Join(errs...)
}

// release closes any listeners that are still open and unlocks the data directory.
func (n *Node) release() error {
	var errs []error
	for _, ln := range []net.Listener{n.listeners.peer, n.listeners.api, n.listeners.metrics} {
		if ln == nil {
			continue
		}
		if err := ln.Close(); !errors.Is(err, net.ErrClosed) {
			errs = append(errs, err)
		}
	}
	if n.lock != nil {
		errs = append(errs, n.lock.Close())
	}
	return errors.Join(errs...)
}
