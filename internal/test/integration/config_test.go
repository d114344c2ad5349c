package integration_test

import (
	"context"
	"fmt"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/consensus/peer"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/node"
)

func validNodeConfig() node.Config {
	return node.Config{
		ID:       "n1",
		DataDir:  "d",
		PeerAddr: "10.0.0.1:7101",
		APIAddr:  "10.0.0.1:7201",
		Cluster:  []node.Peer{{ID: "n1", Addr: "10.0.0.1:7101"}},
	}
}

func TestWildcardAddressCannotBeAdvertised(t *testing.T) {
	validate := func(change func(*node.Config)) error {
		cfg := validNodeConfig()
		change(&cfg)
		return cfg.Validate()
	}
	for _, host := range []string{"0.0.0.0", "[::]", "[::ffff:0.0.0.0]"} {
		for flag, change := range map[string]func(*node.Config){
			"peer-addr": func(c *node.Config) {
				c.PeerAddr = host + ":7101"
				c.Cluster[0].Addr = c.PeerAddr
			},
			"api-addr": func(c *node.Config) { c.APIAddr = host + ":7201" },
			"cluster":  func(c *node.Config) { c.Cluster = append(c.Cluster, node.Peer{ID: "n2", Addr: host + ":1"}) },
		} {
			err := validate(change)
			if err == nil || !strings.Contains(err.Error(), flag+`: "`+host) ||
				!strings.Contains(err.Error(), "--peer-listen and --api-listen") {
				t.Errorf("Validate() with %s on %s = %v, want a rejection that suggests the listen flags",
					flag, host, err)
			}
		}
	}
	err := validate(func(c *node.Config) {
		c.PeerListen = "0.0.0.0:7101"
		c.APIListen = "[::]:7201"
		c.MetricsAddr = ":1"
	})
	if err != nil {
		t.Errorf("Validate() with wildcard listen addresses = %v, want nil", err)
	}
}

func TestInitRejectsEvenMemberCount(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		for _, n := range []int{2, 4} {
			c := newCluster(t, n)
			c.startEmpty(0) // node 0 runs, and waits for init
			_, err := c.dial(0).Init(c.within(time.Minute), lease.InitRequest{})
			if err == nil || !strings.Contains(err.Error(), "cluster: lists") ||
				!strings.Contains(err.Error(), "list 1, 3 or 5") {
				t.Errorf("Init() with %d nodes = %v, want a rejection", n, err)
			}
			identity, err := peer.ReadIdentity(c.Config(0).DataDir)
			if err != nil || identity.Current().Exists() {
				t.Errorf("identity with %d nodes = %v, %v, want no membership", n, identity, err)
			}
		}
	})
}

// Only init rejects an even number of members. A cluster that already has two must start.
func TestRestartAllowsEvenMemberCount(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 2)
		c.writeMembership(fsm.DefaultSettings())
		c.startAll()
	})
}

// writeMembership leaves the data directories as if the nodes had exited between the bootstrap and the
// first election.
func (c *cluster) writeMembership(settings fsm.Settings) {
	c.t.Helper()
	t := c.t
	ids := make([]*peer.Identity, len(c.Peers))
	var table peer.Table
	for i, p := range c.Peers {
		require.NoError(t, os.MkdirAll(c.Config(i).DataDir, 0o700))
		identity, err := peer.OpenIdentity(c.Config(i).DataDir, p.ID)
		require.NoError(t, err)
		ids[i] = identity
		table = append(table, peer.Member{ID: p.ID, Incarnation: identity.Incarnation, Addr: p.Addr})
	}
	for _, identity := range ids {
		require.NoError(t, identity.Join(peer.InitialMembership(table), settings))
	}
}

// Every field here is invalid. Validate must report all problems in one message, always in the same order.
func TestValidateReportsAllErrors(t *testing.T) {
	cfg := node.Config{
		ID:           "N1",
		PeerAddr:     "p",
		APIAddr:      "a",
		PeerListen:   "pl",
		APIListen:    "al",
		MetricsAddr:  "h",
		Cluster:      []node.Peer{{ID: "n2", Addr: "c"}, {ID: "n2", Addr: "10.0.0.2:0"}},
		Dial:         []node.Peer{{ID: "n3", Addr: "d"}},
		MaxKeys:      1 << 63,
		OTLPEndpoint: "collector:4317",
	}
	first := cfg.Validate()
	if first == nil {
		t.Fatal("Validate() accepted an invalid configuration")
	}
	rest := first.Error()
	for _, wantErr := range []string{
		`id: the name "N1"`, `peer-addr: "p"`, `api-addr: "a"`, "data-dir: is required",
		`peer-listen: "pl"`, `api-listen: "al"`, `metrics-addr: "h"`, "max-keys is ",
		`cluster: "c"`, `cluster: the port of "10.0.0.2:0"`, `cluster: lists "n2" twice`, `dial: "d"`,
		`otlp-endpoint: invalid collector URL "collector:4317"`,
	} {
		_, after, found := strings.Cut(rest, wantErr)
		if !found {
			t.Fatalf("%s is missing or out of order in\n%v", wantErr, first)
		}
		rest = after
	}
	for range 100 {
		if again := cfg.Validate(); again.Error() != first.Error() {
			t.Fatalf("the same configuration has two messages:\n%v\n%v", first, again)
		}
	}
}

func TestValidateLimitsSizeFlags(t *testing.T) {
	for flag, set := range map[string]func(*node.Config, uint64){
		"snapshot-mib": func(c *node.Config, mib uint64) { c.SnapshotMiB = mib },
		"log-tail-mib": func(c *node.Config, mib uint64) { c.LogTailMiB = mib },
		"calls-mib":    func(c *node.Config, mib uint64) { c.CallsMiB = mib },
	} {
		limit := uint64(64 << 10)
		if flag == "calls-mib" {
			limit = 1 << 20
		}
		tooLarge := fmt.Sprintf("%s: is %d: it must be 1 to %d", flag, limit+1, limit)
		for mib, want := range map[uint64]string{limit: "", limit + 1: tooLarge} {
			cfg := validNodeConfig()
			set(&cfg, mib)
			got := ""
			if err := cfg.Validate(); err != nil {
				got = err.Error()
			}
			if got != want {
				t.Errorf("Validate() with %s=%d = %q, want %q", flag, mib, got, want)
			}
		}
	}
}

func TestKeyLimit(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		c.configure = func(cfg *node.Config, _ *node.Deps) { cfg.MaxKeys = 2 }
		c.startAll()
		c.acquire("a")
		c.acquire("b")
		_, err := c.dial().Acquire(c.within(time.Minute), lease.AcquireRequest{Key: "c", Owner: "o", TTL: time.Hour})
		var exhausted *lease.ExhaustedError
		require.ErrorAs(t, err, &exhausted, "a third key")
		require.EqualValues(t, "keys", exhausted.Resource)
		require.EqualValues(t, 2, exhausted.Limit)
		require.ErrorContains(t, err, "2")
	})
}

func TestOpenReportsAllConfigErrors(t *testing.T) {
	_, err := node.Open(
		context.Background(),
		node.Config{ID: "N 1", PeerAddr: "nowhere", APIAddr: ":80", Cluster: []node.Peer{{ID: "n2", Addr: "a:0"}}},
		node.SystemDeps(hclog.NewNullLogger()),
	)
	if err == nil {
		t.Fatal("Open() accepted an invalid configuration")
	}
	// In this second configuration, the only fault is that PeerAddr differs from the node's own entry in Cluster.
	_, err2 := node.Open(context.Background(), node.Config{
		ID:       "n1",
		DataDir:  t.TempDir(),
		PeerAddr: "127.0.0.1:2",
		APIAddr:  "127.0.0.1:3",
		Cluster:  []node.Peer{{ID: "n1", Addr: "127.0.0.1:1"}},
	}, node.SystemDeps(hclog.NewNullLogger()))
	if err2 == nil || !strings.Contains(err2.Error(), "they must be equal") {
		t.Errorf("Open() with a different listed address = %v, want a mismatch", err2)
	}
	for _, part := range []string{"id:", "data-dir:", "peer-addr:", "api-addr:", "1 to 65535"} {
		if !strings.Contains(err.Error(), part) {
			t.Errorf("want %q in the error of Open(), got: %v", part, err)
		}
	}
}

func TestOpenRejectsLockedDataDirectory(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 1)
		other := newClusterOn(t, c.Network(), 1)
		other.Dir = c.Dir
		if n, err := other.Open(c.within(time.Minute), 0); err == nil {
			_ = n.Close()
			t.Error("a second node opened the directory")
		}
	})
}

func TestOpenReportsPortConflict(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 1)
		other := newClusterOn(t, c.Network(), 1)
		taken := c.APIs[0]
		other.configure = func(cfg *node.Config, _ *node.Deps) { cfg.APIAddr = taken }
		if n, err := other.Open(c.within(time.Minute), 0); err == nil {
			_ = n.Close()
			t.Error("two nodes listen on one port")
		} else if msg := err.Error(); !strings.Contains(msg, "api-addr") || !strings.Contains(msg, taken) {
			t.Errorf("Open() = %v, want the flag and the address", err)
		}
	})
}

func TestValidateLimitsPriority(t *testing.T) {
	for priority, valid := range map[int]bool{-1: false, 0: true, 100: true, 101: false} {
		cfg := validNodeConfig()
		cfg.Priority = priority
		if err := cfg.Validate(); (err == nil) != valid {
			t.Errorf("Validate() with priority %d = %v, want valid: %v", priority, err, valid)
		}
	}
}
