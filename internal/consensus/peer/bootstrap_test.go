package peer_test

import (
	"cmp"
	"context"
	"errors"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/consensus/peer"
	"github.com/leasenode/leasenode/internal/test/logtest"
	"github.com/leasenode/leasenode/internal/test/memdir"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/lease"
)

// newPeers reserves an address for each node. ps.open(id, dir) starts the peer port of a node on a data directory:
// memdir.New is an empty one, and reusing one is a restart.

// bootstrap runs a bootstrap on all given peers, and returns the result of each. It also plays the operator,
// who runs init on the last node as soon as that has met all others.
func (ps *testPeers) bootstrap(ctx context.Context, nodes ...*testPeer) (members []peer.Membership, errs []error) {
	members = make([]peer.Membership, len(nodes))
	errs = make([]error, len(nodes))
	done := make(chan struct{})
	for i, p := range nodes {
		go func() {
			members[i], errs[i] = peer.Bootstrap(ctx, p.port, peer.BootstrapConfig{
				List:     ps.addrs,
				Settings: cmp.Or(p.settings, fsm.DefaultSettings()),
			})
			if errs[i] == nil {
				p.port.Serve(members[i])
			}
			done <- struct{}{}
		}()
	}
	for left := len(nodes); left > 0; {
		select {
		case <-done:
			left--
		case <-time.After(50 * time.Millisecond):
			if port := nodes[len(nodes)-1].port; len(port.MissingPeers()) == 0 {
				_, _ = port.Init(ctx, lease.InitRequest{}) // the bootstraps report the outcome
			}
		}
	}
	return members, errs
}

func timeoutContext(t *testing.T, d time.Duration) context.Context {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), d)
	t.Cleanup(cancel)
	return ctx
}

func (ps *testPeers) mustBootstrap(nodes ...*testPeer) {
	ps.t.Helper()
	members, errs := ps.bootstrap(timeoutContext(ps.t, polltest.Limit()), nodes...)
	for i := range nodes {
		if errs[i] != nil || members[i].ClusterID() != members[0].ClusterID() {
			ps.t.Fatalf("Bootstrap(%s) = %v, %v; want the same cluster on all nodes",
				nodes[i].identity.ID, members[i], errs[i])
		}
	}
}

func TestBootstrapFormsOneCluster(t *testing.T) {
	ps := newPeers(t, "n1", "n2", "n3")
	all := []*testPeer{ps.open("n1", memdir.New(t)), ps.open("n2", memdir.New(t)), ps.open("n3", memdir.New(t))}
	ps.mustBootstrap(all...)
	for _, p := range all {
		reopened, err := peer.OpenIdentity(p.dir, p.identity.ID)
		if err != nil || reopened.ClusterID() != all[0].identity.ClusterID() || reopened.StartCount != 2 {
			t.Errorf("OpenIdentity(%s) after a restart = %+v, %v; want the same cluster and start count 2",
				p.identity.ID, reopened, err)
		}
		for id := range ps.addrs {
			conn, err := p.port.Dial(timeoutContext(t, polltest.Limit()), id, peer.PurposeCall)
			if id == p.identity.ID {
				continue
			}
			require.NoError(t, err, "%s: Dial(%s)", p.identity.ID, id)
			_ = conn.Close()
		}
	}
	if got := all[0].port.APIAddr("n2"); got != "api-of-n2" {
		t.Errorf("API address of n2 at n1 = %q, want api-of-n2", got)
	}
}

func TestBootstrapWaitsForAllNodes(t *testing.T) {
	ps := newPeers(t, "n1", "n2", "n3")
	n1 := ps.open("n1", memdir.New(t))
	n2 := ps.open("n2", memdir.New(t))
	_, errs := ps.bootstrap(timeoutContext(t, time.Second), n1, n2)
	for _, err := range errs {
		if !errors.Is(err, context.DeadlineExceeded) || !strings.Contains(err.Error(), "n3") {
			t.Errorf("Bootstrap() without n3 = %v, want DeadlineExceeded naming n3", err)
		}
	}
}

// Two of three nodes lose their data. They would be a quorum, but n3 still has the membership, which lists other data
// directories under their names.
func TestWipedNodesCannotBootstrapASecondCluster(t *testing.T) {
	ps := newPeers(t, "n1", "n2", "n3")
	all := []*testPeer{ps.open("n1", memdir.New(t)), ps.open("n2", memdir.New(t)), ps.open("n3", memdir.New(t))}
	ps.mustBootstrap(all...)
	all[0].close()
	all[1].close()
	wiped := []*testPeer{ps.open("n1", memdir.New(t)), ps.open("n2", memdir.New(t))}
	_, errs := ps.bootstrap(timeoutContext(t, polltest.Limit()), wiped...)
	for i, err := range errs {
		if err == nil || !strings.Contains(err.Error(), "another data directory") || !strings.Contains(err.Error(), "quorum loss") {
			t.Errorf("Bootstrap(wiped %s) = %v, want an error about another data directory, and the need for a quorum", wiped[i].identity.ID, err)
		}
	}
}

func TestBootstrapAdoptsMembershipAfterCrash(t *testing.T) {
	ps := newPeers(t, "n1", "n2", "n3")
	n3 := ps.open("n3", memdir.New(t))
	n1 := ps.open("n1", memdir.New(t))
	n2 := ps.open("n2", memdir.New(t))
	ps.mustBootstrap(n1, n2, n3)
	n3.close()
	// as if n3 had crashed before it stored the membership
	require.NoError(t, n3.identity.Join(peer.Membership{}, fsm.Settings{}))
	n3 = ps.open("n3", n3.dir)
	if n3.identity.ClusterID() != "" {
		t.Fatal("membership was not cleared")
	}
	ps.mustBootstrap(n3)
	if n3.identity.ClusterID() != n1.identity.ClusterID() {
		t.Errorf("n3 is in cluster %q, n1 in %q; want the same cluster",
			n3.identity.ClusterID(), n1.identity.ClusterID())
	}
}

// The nodes agree on a MaxKeys of 20. Joining an empty membership then resets n3, as if it had crashed before storing
// the result. It restarts with a MaxKeys of 5, and must adopt the cluster's 20.
func TestBootstrapSettingsOverrideLaterFlags(t *testing.T) {
	ps := newPeers(t, "n1", "n2", "n3")
	agreed := fsm.DefaultSettings()
	agreed.MaxKeys = 20
	all := []*testPeer{ps.open("n1", memdir.New(t)), ps.open("n2", memdir.New(t)), ps.open("n3", memdir.New(t))}
	for _, p := range all {
		p.settings = agreed
	}
	ps.mustBootstrap(all...)
	n3 := all[2]
	n3.close()
	require.NoError(t, n3.identity.Join(peer.Membership{}, fsm.Settings{}))
	all[2] = ps.open("n3", n3.dir)
	all[2].settings.MaxKeys = 5
	ps.mustBootstrap(all[2])
	for _, p := range all {
		if stored, err := peer.ReadIdentity(p.dir); err != nil || stored.Settings != agreed {
			t.Errorf("ReadIdentity(%s) = %+v, %v; want settings %+v", p.identity.ID, stored, err, agreed)
		}
	}
}

// An earlier handshake with a node does not count after it has restarted with other settings.
func TestBootstrapRejectsRestartWithOtherSettings(t *testing.T) {
	ps := newPeers(t, "n1", "n2", "n3")
	n1 := ps.startInitialMember("n1", memdir.New(t), fsm.DefaultSettings())
	n2 := ps.startInitialMember("n2", memdir.New(t), fsm.DefaultSettings())
	n1.awaitLog(t, "this node is not initialized: waiting_for=n3") // and no longer for n2
	if err := n2.stop(); !errors.Is(err, context.Canceled) {
		t.Fatal(err)
	}
	n2.close()
	other := fsm.DefaultSettings()
	other.MaxKeys = 5
	all := []*initialMember{
		n1,
		ps.startInitialMember("n2", n2.dir, other),
		ps.startInitialMember("n3", memdir.New(t), fsm.DefaultSettings()),
	}
	for _, f := range all {
		// This is part of the warning that --max-keys differs between the nodes.
		f.awaitLog(t, "5 at n2")
	}
	// The error of n1 need not mention --max-keys. A delayed handshake from before n2's restart has the old settings,
	// and makes n1 forget the difference until the next round.
	if err := n1.stop(); !errors.Is(err, context.Canceled) {
		t.Errorf("Bootstrap(n1) = %v, want Canceled", err)
	}
	for _, f := range all[1:] {
		err := f.stop()
		assert.ErrorContains(t, err, "--max-keys is ", f.identity.ID)
		assert.ErrorContains(t, err, "5 at n2", f.identity.ID)
	}
}

// initialMember is a peer whose bootstrap runs in the background.
type initialMember struct {
	*testPeer
	log  *logtest.Buffer
	stop func() error // ends the bootstrap, and returns its error
}

func (ps *testPeers) startInitialMember(id, dir string, settings fsm.Settings) *initialMember {
	log := &logtest.Buffer{}
	ps.log = log
	p := ps.open(id, dir)
	p.settings = settings
	ctx, cancel := context.WithCancel(ps.t.Context())
	var errs []error
	var running sync.WaitGroup
	running.Go(func() { _, errs = ps.bootstrap(ctx, p) })
	ps.t.Cleanup(running.Wait)
	return &initialMember{testPeer: p, log: log, stop: func() error {
		cancel()
		running.Wait()
		return errs[0]
	}}
}

func (f *initialMember) awaitLog(t *testing.T, text string) {
	t.Helper()
	polltest.Eventually(t, polltest.Limit(), f.identity.ID+" logs "+text, func() bool {
		return strings.Contains(f.log.String(), text)
	})
}

// Nodes whose lists differ must neither dial each other in a busy loop nor keep repeating their warnings. n1 lists n1
// and n2. Each case returns the list of n2: with an extra node, with another spelling of its address, or without n1.
func TestBootstrapRejectsMemberListMismatch(t *testing.T) {
	for name, others := range map[string]func(addrs map[string]string) map[string]string{
		"one more": func(addrs map[string]string) map[string]string {
			return map[string]string{"n1": addrs["n1"], "n2": addrs["n2"], "n3": "127.0.0.1:1"}
		},
		"another address": func(addrs map[string]string) map[string]string {
			return map[string]string{
				"n1": addrs["n1"],
				"n2": "localhost" + strings.TrimPrefix(addrs["n2"], "127.0.0.1"),
			}
		},
		"not the first": func(addrs map[string]string) map[string]string {
			return map[string]string{"n2": addrs["n2"], "n3": addrs["n1"]}
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var log, otherLog logtest.Buffer
			ps := newPeers(t, "n1", "n2")
			ps.log = &log
			other := &testPeers{t: t, addrs: others(ps.addrs), log: &otherLog}
			n1 := ps.open("n1", memdir.New(t))
			n2 := other.openAt("n2", ps.addrs["n2"], memdir.New(t))
			ctx, stop := context.WithCancel(t.Context())
			began := time.Now()
			var bootstraps sync.WaitGroup
			defer bootstraps.Wait()
			defer stop()
			for peers, port := range map[*testPeers]*testPeer{ps: n1, other: n2} {
				bootstraps.Go(func() {
					if _, errs := peers.bootstrap(ctx, port); !errors.Is(errs[0], context.Canceled) {
						t.Errorf("Bootstrap() = %v, want Canceled", errs[0])
					}
				})
			}
			polltest.Eventually(t, polltest.Limit(), "a warning", func() bool {
				return strings.Contains(log.String()+otherLog.String(), "[WARN]")
			})
			<-timeoutContext(t, 2*time.Second).Done() // time for redundant dials and warnings
			dials := ps.dials.Load() + other.dials.Load()
			seconds := time.Since(began).Seconds()
			if float64(dials) > 30*seconds {
				t.Errorf("%d dials in %.1f s, want at most 30 per second", dials, seconds)
			}
			if text := log.String() + otherLog.String(); strings.Count(text, "[WARN]") > 8 {
				t.Errorf("log has more than 8 warnings:\n%.3000s", text)
			}
		})
	}
}

// n2 is down at first, and then has a certificate from another CA. n1 must report each cause, and log it only once.
func TestBootstrapReportsDialErrors(t *testing.T) {
	ps := newPeers(t, "n1", "n2")
	ps.security = map[string]*peer.Security{"n1": certFromNewCA(t, "n1"), "n2": certFromNewCA(t, "n2")}
	n1 := ps.startInitialMember("n1", memdir.New(t), fsm.DefaultSettings())
	n1.awaitLog(t, "cannot connect to a peer")
	ps.log = &logtest.Buffer{}
	ps.open("n2", memdir.New(t))
	const cause = "certificate signed by unknown authority"
	polltest.Eventually(t, polltest.Limit(), "init reports the cause", func() bool {
		_, err := n1.port.Init(t.Context(), lease.InitRequest{})
		return errors.Is(err, lease.ErrUnavailable) && strings.Contains(err.Error(), cause)
	})
	_, _ = n1.port.Init(t.Context(), lease.InitRequest{}) // dials again
	n1.awaitLog(t, cause)
	require.Equal(t, 1, strings.Count(n1.log.String(), cause))
}
