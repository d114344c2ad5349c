package integration_test

import (
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/leasenode/leasenode/internal/consensus/peer"
	"github.com/leasenode/leasenode/lease"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/node"
)

// What others are told has to be an address that they can reach; what is listened at
// need not.
func TestWildcardAddressCannotBeAdvertised(t *testing.T) {
	valid := func(change func(*node.Config)) error {
		cfg := node.Config{ID: "n1", DataDir: "d", PeerAddr: "10.0.0.1:7101", APIAddr: "10.0.0.1:7201", Cluster: []node.Peer{{ID: "n1", Addr: "10.0.0.1:7101"}}}
		change(&cfg)
		return cfg.Validate()
	}
	for _, host := range []string{"0.0.0.0", "[::]", "[::ffff:0.0.0.0]"} {
		for flag, change := range map[string]func(*node.Config){
			"peer-addr": func(c *node.Config) { c.PeerAddr = host + ":7101"; c.Cluster[0].Addr = c.PeerAddr },
			"api-addr":  func(c *node.Config) { c.APIAddr = host + ":7201" },
			"cluster":   func(c *node.Config) { c.Cluster = append(c.Cluster, node.Peer{ID: "n2", Addr: host + ":1"}) },
		} {
			err := valid(change)
			if err == nil || !strings.Contains(err.Error(), flag+`: "`+host) || !strings.Contains(err.Error(), "--peer-listen and --api-listen") {
				t.Errorf("%s of %s: %v", flag, host, err)
			}
		}
	}
	err := valid(func(c *node.Config) { c.PeerListen, c.APIListen, c.MetricsAddr = "0.0.0.0:7101", "[::]:7201", ":1" })
	if err != nil {
		t.Errorf("to listen at: %v", err)
	}
}

func TestAnEvenNumberOfNodesFoundsNothing(t *testing.T) {
	t.Parallel()
	for _, n := range []int{2, 4} {
		c := newCluster(t, n)
		c.startEmpty(0)
		_, err := c.dial(0).Init(c.within(time.Minute), lease.InitRequest{})
		if err == nil || !strings.Contains(err.Error(), "cluster: lists") || !strings.Contains(err.Error(), "list 1, 3 or 5") {
			t.Errorf("%d nodes: %v", n, err)
		}
		identity, err := peer.ReadIdentity(c.Config(0).DataDir)
		if err != nil || identity.Current().Exists() {
			t.Errorf("%d nodes: %v, %v", n, identity, err)
		}
	}
}

// A cluster of two that exists goes on.
func TestAnEvenClusterThatWasBootstrappedStarts(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 2)
	c.found(fsm.DefaultSettings())
	c.startAll()
}

// found writes down that the cluster is founded, as nodes do that end directly after it,
// before anybody leads.
func (c *cluster) found(settings fsm.Settings) {
	c.t.Helper()
	t := c.t
	ids := make([]*peer.Identity, len(c.Peers))
	var table peer.Table
	for i, p := range c.Peers {
		if err := os.MkdirAll(c.Config(i).DataDir, 0o700); err != nil {
			t.Fatal(err)
		}
		identity, err := peer.OpenIdentity(c.Config(i).DataDir, p.ID)
		if err != nil {
			t.Fatal(err)
		}
		ids[i] = identity
		table = append(table, peer.Member{ID: p.ID, Incarnation: identity.Incarnation, Addr: p.Addr})
	}
	for _, identity := range ids {
		if err := identity.Join(peer.InitialMembership(table), settings); err != nil {
			t.Fatal(err)
		}
	}
}

// One configuration has one message, with every fault, in the order of the fields.
func TestValidateReportsAllErrors(t *testing.T) {
	cfg := node.Config{
		ID: "N1", PeerAddr: "p", APIAddr: "a", PeerListen: "pl", APIListen: "al", MetricsAddr: "h",
		Cluster: []node.Peer{{ID: "n2", Addr: "c"}, {ID: "n2", Addr: "10.0.0.2:0"}}, Dial: []node.Peer{{ID: "n3", Addr: "d"}},
		MaxKeys: 1 << 63, LogStore: "paper", OTLPEndpoint: "collector:4317",
	}
	first := cfg.Validate()
	if first == nil {
		t.Fatal("it was taken")
	}
	rest := first.Error()
	for _, fault := range []string{
		`id: the name "N1"`, `peer-addr: "p"`, `api-addr: "a"`, "data-dir: is required",
		`peer-listen: "pl"`, `api-listen: "al"`, `metrics-addr: "h"`, "max-keys is ",
		`cluster: "c"`, `cluster: the port of "10.0.0.2:0"`, `cluster: lists "n2" twice`, `dial: "d"`,
		`log-store: unknown log store "paper"`, `otlp-endpoint: invalid collector URL "collector:4317"`,
	} {
		_, after, found := strings.Cut(rest, fault)
		if !found {
			t.Fatalf("%s is missing, or not in its place, in\n%v", fault, first)
		}
		rest = after
	}
	for range 100 {
		if again := cfg.Validate(); again.Error() != first.Error() {
			t.Fatalf("the same configuration has two messages:\n%v\n%v", first, again)
		}
	}
}

func TestBoundsInMiBHaveALimit(t *testing.T) {
	for flag, set := range map[string]func(*node.Config, uint64){
		"snapshot-mib": func(c *node.Config, mib uint64) { c.SnapshotMiB = mib },
		"log-tail-mib": func(c *node.Config, mib uint64) { c.LogTailMiB = mib },
		"calls-mib":    func(c *node.Config, mib uint64) { c.CallsMiB = mib },
	} {
		limit := uint64(64 << 10)
		if flag == "calls-mib" {
			limit = 1 << 20
		}
		for mib, want := range map[uint64]string{limit: "", limit + 1: fmt.Sprintf("%s: is %d: it must be 1 to %d", flag, limit+1, limit)} {
			cfg := node.Config{ID: "n1", DataDir: "d", PeerAddr: "10.0.0.1:7101", APIAddr: "10.0.0.1:7201", Cluster: []node.Peer{{ID: "n1", Addr: "10.0.0.1:7101"}}}
			set(&cfg, mib)
			got := ""
			if err := cfg.Validate(); err != nil {
				got = err.Error()
			}
			if got != want {
				t.Errorf("%s of %d: %q, not %q", flag, mib, got, want)
			}
		}
	}
}
