package compat_test

import (
	"flag"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/clustertest"
	"github.com/leasenode/leasenode/internal/test/memdir"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/internal/test/proctest"
)

var enabled = flag.Bool("compat", false, "run the compatibility suite; see make test-compat")

const (
	// replicaCount is the size of a service after its scale-out.
	replicaCount = 3
	keyCount     = 2 * replicaCount
	// editsPerStep is how many edits every user must complete after each change.
	editsPerStep = 3
	// balancingRounds of that many edits outlast the 3 s after which keys move for balance.
	balancingRounds = 4
)

// An application is a server and a client.
type application struct {
	name string
	// section is the heading in the guide under which the server's command is.
	section string
	// client is MODULE/FUNCTION in testdata/clients.
	client      string
	usersPerKey int
	// sessions is set if the server creates the keys, and has their state only in memory.
	sessions bool
}

var applications = []application{
	{name: "express", section: "Express", client: "fetch/tenant", usersPerKey: 2},
	{name: "express-session", section: "Express with sessions", client: "fetch/session", usersPerKey: 2, sessions: true},
	{name: "gunicorn", section: "Gunicorn", client: "fetch/tenant", usersPerKey: 2},
	{name: "uwsgi", section: "uWSGI", client: "fetch/tenant", usersPerKey: 2},
	{name: "uvicorn", section: "Uvicorn", client: "fetch/tenant", usersPerKey: 2},
	{name: "socketio-polling", section: "Socket.IO", client: "socketio/polling", usersPerKey: 2},
	{name: "socketio-websocket", section: "Socket.IO", client: "socketio/websocket", usersPerKey: 2},
	{name: "socketio-upgrade", section: "Socket.IO", client: "socketio/upgrade", usersPerKey: 2},
	{name: "hocuspocus-pair", section: "Hocuspocus", client: "hocuspocus/pair", usersPerKey: 2},
	{name: "hocuspocus-reloading", section: "Hocuspocus", client: "hocuspocus/reloading", usersPerKey: 1},
	{name: "mcp", section: "MCP SDK", client: "mcp/session", usersPerKey: 2, sessions: true},
	{name: "openai", section: "OpenAI SDK", client: "openai/streaming", usersPerKey: 1},
	{name: "grpc-unary", section: "gRPC", client: "grpc/unary", usersPerKey: 2},
	{name: "grpc-streaming", section: "gRPC", client: "grpc/streaming", usersPerKey: 1},
}

// TestCompatibility runs each application behind proxies, while simulated users send small changes, or "edits".
// The service is scaled out, restarted and crashed. Each server appends the edits that it serves to the key's
// "journal", a shared file that also names the replica.
//
// s.users.settle waits until every user makes progress again, and returns the edits that have failed since its last
// call. In this file, a "session" is one of the application, such as a login, and not a session of leases.
func TestCompatibility(t *testing.T) {
	if !*enabled {
		t.Skip("make test-compat runs it")
	}
	var binaries proctest.Binaries
	t.Cleanup(func() { assert.NoError(t, binaries.Remove()) })
	for _, app := range applications {
		t.Run(app.name, func(t *testing.T) {
			t.Parallel()
			dataDir := memdir.New(t) // first, so that it is removed after the node stops
			cluster := clustertest.New(t, binaries.Leasenode(t), 1)
			cluster.Nodes[0].DataDir = dataDir
			cluster.StartAll()
			cluster.AwaitServing()

			s := startService(cluster, app)
			s.checkNoFailure("startup")
			s.scaleOut()
			for slot := range replicaCount {
				s.restart(slot)
			}
			s.crash()
			s.checkJournals()
		})
	}
}

// scaleOut adds the last replica, and waits until it serves a key.
func (s *service) scaleOut() {
	added := s.startReplica(replicaCount - 1)
	s.awaitReady(replicaCount)
	s.awaitServing(added)
	s.checkNoFailure("scale-out")
	if s.app.sessions {
		// A session would lose its state if its key moved. The new replica gets a new session before balancing is due,
		// so wait until it is, and check that the old sessions have stayed.
		for range balancingRounds {
			s.checkNoFailure("after the scale-out")
		}
		s.checkNoLeaseMoved()
	}
}

// restart replaces a replica, as one step of a rolling restart. Only its own sessions may be lost.
func (s *service) restart(slot int) {
	old := s.replicas[slot]
	require.NoError(s.t, old.Stop(shutdownTimeout))
	assert.Zero(s.t, old.ExitCode(), "%s: %s", old.name, old.ExitReason())
	s.awaitReady(replicaCount - 1)
	added := s.startReplica(slot)
	s.awaitReady(replicaCount)
	s.awaitServing(added)

	lost := 0
	for _, failure := range s.users.settle() {
		// A session that is lost before its first edit has no journal that names its replica.
		if failure.SessionLost && (failure.Key == "" || s.journal(failure.Key).lastReplica() == old.name) {
			lost++
			continue
		}
		s.t.Errorf("restart of %s: %+v", old.name, failure)
	}
	s.t.Logf("restart of %s: %d sessions lost", old.name, lost)
}

// crash kills a proxy that is serving keys. Edits may fail, but every user must recover without it.
func (s *service) crash() {
	victim := s.replicas[0]
	s.awaitServing(victim)
	require.NoError(s.t, victim.Kill())
	s.awaitReady(replicaCount - 1)
	failures := s.users.settle()
	s.t.Logf("kill -9 of %s: %d edits failed", victim.name, len(failures))
	s.checkNoFailure("after the recovery from kill -9")
}

// awaitServing waits until a replica serves a key that is in use.
func (s *service) awaitServing(r replica) {
	s.t.Helper()
	polltest.Eventually(s.t, clustertest.Timeout, r.name+" to serve a key", func() bool {
		for _, key := range s.users.currentKeys() {
			if s.journal(key).lastReplica() == r.name {
				return true
			}
		}
		return false
	})
}

// checkNoFailure checks that every user makes progress, and that no edit has failed in this step.
func (s *service) checkNoFailure(step string) {
	s.t.Helper()
	for _, failure := range s.users.settle() {
		s.t.Errorf("%s: %+v", step, failure)
	}
}
