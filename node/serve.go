package node

import (
	"context"
	"fmt"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/leasenode/leasenode/api"
	"github.com/leasenode/leasenode/internal/consensus/peer"
)

// serve is the step of the startup that starts the servers: one for clients, one for the requests of other nodes,
// and one for metrics.
//
// It runs before raft starts, so that a node can take "leasenode init", and report what it is waiting for. Until
// then, the servers call a placeholder, which openConsensus later replaces in n.backend.
func (n *Node) serve(context.Context) error {
	n.installPlaceholder()
	n.progress.applied = n.appliedIndex
	self := n.newAPIConfig()
	if err := n.secureAPI(&self); err != nil {
		return err
	}
	n.health = api.NewHealth(self)
	metrics := newMetrics(n.deps.Logger)
	if err := metrics.register(n.deps.Registry, self, n.health); err != nil {
		return err
	}

	backups, err := openBackups(n)
	if err != nil {
		return err
	}
	self.Backup = backups.save
	self.Init = n.Init
	self.OnMismatch = metrics.mismatch
	public, err := api.NewPublicServer(self, n.health, n.deps.Registry)
	if err != nil {
		return fmt.Errorf("start the API: %w", err)
	}

	peerServer := api.NewPeerServer(self, public)
	n.servers = []*grpc.Server{public.Server, peerServer}
	n.yield = public.Yield
	if n.deps.Yield != nil {
		n.yield = n.deps.Yield
	}
	if err := n.serveClients(public); err != nil {
		return err
	}
	n.wg.Go(func() {
		n.serveUntilStopped("peer", func() error { return peerServer.Serve(n.port.Listener(peer.PurposeCall)) })
	})
	n.health.Start()
	n.wg.Go(func() { n.monitorLoop(self, metrics) })
	n.serveMetrics(self)
	return nil
}

func (n *Node) installPlaceholder() {
	placeholder := starting{
		id:             n.cfg.ID,
		identity:       n.identity,
		port:           n.port,
		initialMembers: n.cfg.Cluster,
		joining:        n.joining,
	}
	n.backend.Store(&api.Backend{Consensus: placeholder, State: placeholder})
}

// newAPIConfig describes this node to all the servers. The result has neither a policy nor TLS.
func (n *Node) newAPIConfig() api.Config {
	return api.Config{
		ID:              n.cfg.ID,
		APIAddr:         n.cfg.APIAddr,
		Version:         n.cfg.Version,
		TestClock:       n.deps.TestClock,
		Backend:         func() api.Backend { return *n.backend.Load() },
		Peers:           n.peers,
		Logger:          n.deps.Logger.Named("api"),
		Calls:           api.NewCallBudget(n.cfg.callBytes()),
		Credentials:     insecure.NewCredentials(),
		Trace:           n.tracer.Interceptor(),
		LeaderChanged:   n.leaderChanged,
		Condition:       n.condition,
		Stalled:         func() bool { return n.blocked.Load() || n.progress.stalled() },
		Limits:          n.deps.APILimits,
		Watch:           n.deps.Watch,
		Unauthenticated: n.unauthenticatedPorts(),
		Priority:        n.cfg.Priority,
	}
}

// secureAPI adds the access policy and TLS to self, if they are configured.
func (n *Node) secureAPI(self *api.Config) error {
	// With TLS, a client needs a certificate, unless the current policy also accepts tokens.
	var certificateIsOptional func() bool
	if n.cfg.Policy != "" {
		control, err := n.openPolicy()
		if err != nil {
			return err
		}
		self.Access = control
		certificateIsOptional = func() bool { return control.Policy().HasTokens() }
	}
	if n.certificates != nil {
		self.Credentials = credentials.NewTLS(n.certificates.Server(certificateIsOptional, "h2"))
	}
	return nil
}

// serveUntilStopped runs a server. Its failure is fatal for the node, unless the node is closing anyway.
func (n *Node) serveUntilStopped(what string, serve func() error) {
	if err := serve(); err != nil && n.ctx.Err() == nil {
		n.fail(fmt.Errorf("the %s server failed: %w", what, err))
	}
}
