package node

import (
	"context"
	"errors"
	"net/http"
	"sync"
	"sync/atomic"

	"github.com/leasenode/leasenode/internal/consensus/peer"

	"github.com/gofrs/flock"
	"google.golang.org/grpc"

	"github.com/leasenode/leasenode/api"
	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/base/tlsfiles"
	"github.com/leasenode/leasenode/internal/consensus/storage"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/node/internal/jwtauth"
	"github.com/leasenode/leasenode/raftnet"
)

// Node is a running node. Its methods are safe for concurrent use.
type Node struct {
	cfg  Config
	deps Deps

	lock *flock.Flock
	// certificates secures client connections, and peerCertificates peer connections. Each is nil
	// without TLS.
	certificates, peerCertificates *tlsfiles.Source
	listeners                      listeners
	identity                       *peer.Identity
	port                           *peer.Port
	backend                        atomic.Pointer[api.Backend]
	stores                         *storage.Stores
	state                          *fsm.FSM
	raft                           atomic.Pointer[raftnet.Node]
	peers                          *peerConns
	health                         *api.Health
	tracing                        *tracing
	policy                         *policyFile // nil without a policy
	issuers                        *jwtauth.Issuers
	stalls                         stallDetector
	// disputed is set while a tie between digests persists.
	disputed atomic.Bool
	// leaderChanged carries raft's signal to the API, which starts first.
	leaderChanged chan struct{}
	// cannotInit is set while the node waits to be added to a cluster, and says why.
	cannotInit    atomic.Pointer[lease.InitError]
	servers       []*grpc.Server
	metricsServer *http.Server
	web           *webServer

	ctx  context.Context
	stop context.CancelFunc
	wg   sync.WaitGroup

	failOnce  sync.Once
	done      chan struct{} // closed after err is set
	err       error
	closeOnce sync.Once
	closeErr  error
}

// Open is [Start] followed by [Node.Enter]. On an error nothing is left running.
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
	n := &Node{cfg: cfg, deps: deps, done: make(chan struct{}), leaderChanged: make(chan struct{}, 1)}
	n.ctx, n.stop = context.WithCancel(context.Background())
	if err := n.runSteps(ctx, n.registerLogMetric, n.openTestClock, n.openDirectory, n.listen, n.openPort, n.openTracing, n.openIssuers, n.serve); err != nil {
		return nil, err
	}
	n.wg.Go(n.reloadLoop)
	return n, nil
}

// Enter starts raft and returns once the node participates in its cluster. With an empty data
// directory, it first blocks until [Node.Init] is called on an initial member, the node is added,
// or ctx is done. Call it once. An error closes the node.
func (n *Node) Enter(ctx context.Context) error {
	return n.runSteps(ctx, n.join, n.openState, n.openConsensus)
}

func (n *Node) runSteps(ctx context.Context, steps ...func(context.Context) error) error {
	for _, step := range steps {
		if err := step(ctx); err != nil {
			if cause := n.Err(); !errors.Is(err, cause) {
				err = errors.Join(err, cause)
			}
			return errors.Join(err, n.Close())
		}
	}
	return nil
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
