package integration_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/leasenode/leasenode/node"
)

// With a "test clock", the cluster clock stands still until a test advances it. To keep that out of production, such a
// node must refuse to start if any of its addresses is not a loopback address.
func TestTestClockRequiresLoopback(t *testing.T) {
	t.Parallel()
	loopback := node.Config{
		ID:       "n1",
		DataDir:  t.TempDir(),
		PeerAddr: "127.0.0.1:1",
		APIAddr:  "127.0.0.1:1",
		Cluster:  []node.Peer{{ID: "n1", Addr: "127.0.0.1:1"}},
	}
	for flag, change := range map[string]func(*node.Config){
		"peer-addr":   func(c *node.Config) { c.PeerAddr = "10.0.0.1:1" },
		"api-addr":    func(c *node.Config) { c.APIAddr = "localhost.example:1" },
		"peer-listen": func(c *node.Config) { c.PeerListen = ":1" },
		"api-listen":  func(c *node.Config) { c.APIListen = "0.0.0.0:1" },
		"cluster":     func(c *node.Config) { c.Cluster = append([]node.Peer{{ID: "n2", Addr: "10.0.0.2:1"}}, c.Cluster...) },
		"join":        func(c *node.Config) { c.Cluster, c.Join = nil, []string{"10.0.0.2:1"} },
		"dial":        func(c *node.Config) { c.Dial = []node.Peer{{ID: "n2", Addr: "10.0.0.2:1"}} },
	} {
		cfg, deps := loopback, node.SystemDeps(hclog.NewNullLogger())
		change(&cfg)
		deps.TestClock = true
		n, err := node.Open(t.Context(), cfg, deps)
		if err == nil {
			_ = n.Close()
		}
		if err == nil || !strings.HasPrefix(err.Error(), flag+": ") || !strings.Contains(err.Error(), "loopback") {
			t.Errorf("Open() with a non-loopback %s = %v, want a rejection", flag, err)
		}
	}
	if node.SystemDeps(hclog.NewNullLogger()).TestClock {
		t.Error("a node in production has a test clock")
	}
}

// cancelOn is a log writer that cancels a context when it sees text.
type cancelOn struct {
	text   string
	cancel context.CancelFunc
}

func (w cancelOn) Write(line []byte) (int, error) {
	if strings.Contains(string(line), w.text) {
		w.cancel()
	}
	return len(line), nil
}

// n2 asks to join n1, and only one of them has a test clock. The rejection must be logged, and n1 must not list n2 as
// waiting to join. n2 would keep trying, so the log message cancels its start.
func TestJoinRejectsTestClockMismatch(t *testing.T) {
	t.Parallel()
	for _, withTestClock := range []string{"n1", "n2"} {
		t.Run(withTestClock, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				c := newCluster(t, 2)
				c.InitialMembers = 1
				joining, cancel := context.WithTimeout(t.Context(), time.Minute)
				defer cancel()
				c.configure = func(cfg *node.Config, deps *node.Deps) {
					deps.TestClock = cfg.ID == withTestClock
					deps.Logger = hclog.New(&hclog.LoggerOptions{Output: cancelOn{"only one of the two nodes has a test clock", cancel}})
				}
				c.Start(0)
				if _, err := c.Open(joining, 1); !errors.Is(err, context.Canceled) {
					t.Errorf("no rejection was logged: %v", err)
				}
				if status, err := c.dial(0).Status(c.within(time.Minute)); err != nil || len(status.Pending) > 0 {
					t.Errorf("pending nodes = %v, %v, want none", status.Pending, err)
				}
			})
		})
	}
}
