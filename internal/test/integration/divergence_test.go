package integration_test

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/consensus/peer"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/node"
	"github.com/leasenode/leasenode/raftnet"
)

// Each node keeps a "digest", a hash of its state, and its monitor periodically compares that with the other nodes'. A
// node has "diverged" if a quorum agrees on another digest.
//
// c.acquire(key) acquires as the owner "owner", which these tests change to "thief" in one follower's log. observe
// captures each node's logs and metrics.

// monitorOften shortens the monitor interval. Call it before the nodes start.
func (c *cluster) monitorOften() {
	inner := c.configure
	c.configure = func(cfg *node.Config, deps *node.Deps) {
		inner(cfg, deps)
		deps.MonitorInterval = 50 * time.Millisecond
	}
}

// TestDigestTieBlocksGrantsUntilQuorumResolvesIt stops one node and corrupts an entry on another.
// The two running nodes cannot tell which is right, so they grant nothing. When the third returns,
// the diverged node is outvoted and exits.
func TestDigestTieBlocksGrantsUntilQuorumResolvesIt(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		o := observe(c, nil)
		c.monitorOften()
		_, transport, diverged := tamper(c)
		third, correct := (diverged+1)%3, (diverged+2)%3
		c.Stop(third)
		transport.arm(func(data []byte) []byte { return bytes.Replace(data, []byte("owner"), []byte("thief"), 1) })
		c.acquire("k")
		for i, other := range map[int]int{correct: diverged, diverged: correct} {
			id := c.Peers[i].ID
			c.eventually(id+" reports the tie", func(context.Context) bool {
				if err := c.Node(i).Err(); err != nil {
					t.Fatalf("a tie stopped %s: %v", id, err)
				}
				return strings.Contains(o.logs[id].String(), "no quorum agrees") &&
					o.count(t, id, "leasenode_digest_mismatches_total", c.Peers[other].ID) > 0
			})
		}
		client := c.dial()
		c.eventually("the status shows the dispute and both digests", func(ctx context.Context) bool {
			s, err := client.Status(ctx)
			return err == nil && !s.Members[correct].Healthy &&
				strings.HasPrefix(s.Members[correct].Problem, "state disputed") && len(s.Digests) == 2
		})
		c.eventually("the leader rejects an acquire", func(ctx context.Context) bool {
			ctx, cancel := context.WithTimeout(ctx, 300*time.Millisecond) // the client retries until then
			defer cancel()
			_, err := client.Acquire(ctx, lease.AcquireRequest{Key: "during", Owner: "owner", TTL: time.Hour})
			if err == nil {
				t.Fatal("a key was granted during the tie")
			}
			return errors.Is(err, lease.ErrUnavailable) && strings.Contains(err.Error(), "not confirmed by a quorum")
		})

		c.Start(third)
		err := c.awaitFailure(diverged)
		if node.ExitCode(err) != node.ExitDiverged ||
			!strings.Contains(err.Error(), "member replace "+c.Peers[diverged].ID) {
			t.Errorf("the diverged node stopped with %v, want ExitDiverged and the replace command", err)
		}
		c.Stop(diverged)
		c.acquire("after")
		for _, i := range []int{correct, third} {
			if err := c.Node(i).Err(); err != nil {
				t.Errorf("a correct node stopped: %v", err)
			}
		}
	})
}

// tamperingTransport, once armed, alters one command on its way to a follower's log. It simulates a
// bug, a bad disk or a newer leader.
type tamperingTransport struct {
	raftnet.Transport
	out  chan raft.RPC
	stop chan struct{}
	once sync.Once
	wg   sync.WaitGroup

	mu      sync.Mutex
	change  func(data []byte) []byte
	changed chan struct{}
}

func newTampering(inner raftnet.Transport) *tamperingTransport {
	t := &tamperingTransport{Transport: inner, out: make(chan raft.RPC), stop: make(chan struct{})}
	t.wg.Go(func() {
		for {
			select {
			case rpc := <-inner.Consumer():
				t.alter(rpc)
				select {
				case t.out <- rpc:
				case <-t.stop:
					return
				}
			case <-t.stop:
				return
			}
		}
	})
	return t
}

// alter applies the pending change to incoming log entries, until it has modified one.
func (t *tamperingTransport) alter(rpc raft.RPC) {
	t.mu.Lock()
	defer t.mu.Unlock()
	request, ok := rpc.Command.(*raft.AppendEntriesRequest)
	if !ok || t.change == nil {
		return
	}
	for _, entry := range request.Entries {
		if entry.Type != raft.LogCommand || t.change == nil {
			continue
		}
		if data := t.change(entry.Data); !bytes.Equal(data, entry.Data) {
			entry.Data = data
			t.change = nil
			close(t.changed)
		}
	}
}

// arm applies change to incoming commands until it alters one, and then closes the returned channel. That can be long
// after the client's request has returned, because the other two nodes can commit without this follower.
func (t *tamperingTransport) arm(change func([]byte) []byte) (changed <-chan struct{}) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.change = change
	t.changed = make(chan struct{})
	return t.changed
}

func (t *tamperingTransport) Consumer() <-chan raft.RPC { return t.out }

func (t *tamperingTransport) Close() error {
	t.once.Do(func() { close(t.stop) })
	t.wg.Wait()
	return t.Transport.Close()
}

// tamperedCluster returns a running cluster, the transport of one of its followers, and
// that follower's number.
func tamperedCluster(t *testing.T) (*cluster, *tamperingTransport, int) {
	t.Helper()
	return tamper(newCluster(t, 3))
}

// tamper starts c with transports that can alter log entries. It returns c, and the transport and
// index of one follower.
func tamper(c *cluster) (*cluster, *tamperingTransport, int) {
	c.t.Helper()
	var mu sync.Mutex
	transports := map[string]*tamperingTransport{}
	inner := c.configure
	c.configure = func(cfg *node.Config, deps *node.Deps) {
		if inner != nil {
			inner(cfg, deps)
		}
		deps.NewTransport = func(port *peer.Port, logger hclog.Logger) raftnet.Transport {
			tampered := newTampering(peer.NewTransport(port, logger))
			mu.Lock()
			defer mu.Unlock()
			transports[cfg.ID] = tampered
			return tampered
		}
	}
	c.startAll()
	follower := (c.leader() + 1) % 3
	mu.Lock()
	defer mu.Unlock()
	return c, transports[c.Peers[follower].ID], follower
}

// A follower receives an entry that it cannot decode, as if from a newer release. It must stop instead of skipping the
// entry, while the other nodes keep serving.
func TestUnknownEntryStopsTheNode(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, transport, follower := tamperedCluster(t)
		transport.arm(func(data []byte) []byte {
			newer := bytes.Clone(data)
			newer[0] = 99
			return newer
		})
		c.acquire("k")
		var unknown *fsm.UnknownEntryError
		if err := c.awaitFailure(follower); !errors.As(err, &unknown) {
			t.Errorf("the node stopped with %v, want an UnknownEntryError", err)
		}
		c.acquire("after")
	})
}

func TestDivergedNodeStopsItself(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		o := observe(c, nil)
		_, transport, follower := tamper(c)
		changed := transport.arm(func(data []byte) []byte {
			return bytes.Replace(data, []byte("owner"), []byte("thief"), 1)
		})
		c.acquire("k")
		select {
		case <-changed:
		case <-time.After(time.Minute):
			t.Fatal("the follower did not receive the entry")
		}
		var diverged *node.DivergedError
		if err := c.awaitFailure(follower); !errors.As(err, &diverged) || diverged.Own != c.Peers[follower].ID {
			t.Errorf("the node stopped with %v, want a DivergedError that names it", err)
		}
		c.acquire("after")
		mismatches := 0.0
		for i := range c.Peers {
			if i == follower {
				continue
			}
			mismatches += o.count(t, c.Peers[i].ID, "leasenode_digest_mismatches_total", c.Peers[follower].ID)
			result, err := c.dial(i).Get(c.within(time.Minute), lease.GetRequest{Key: "k"})
			if err != nil || result.Record.Owner != "owner" {
				t.Errorf("Get() on %s = %v, %v, want the original owner", c.Peers[i].ID, result, err)
			}
		}
		if mismatches == 0 {
			t.Error("no remaining node counted the digest mismatch")
		}
	})
}

// A record changes on the disk. The digest is updated as entries are applied, so it stays correct, and only the node's
// periodic check of the file can find the damage. A restart rebuilds the file.
func TestCorruptStateFileStopsNodeUntilRestart(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const owner = "the-rightful-owner"
		c := newCluster(t, 1)
		c.configure = func(_ *node.Config, deps *node.Deps) { deps.Tuning.MaintenanceInterval = 10 * time.Millisecond }
		c.startAll()
		ctx := c.within(2 * time.Minute)
		_, err := c.dial().Acquire(ctx, lease.AcquireRequest{Key: "k", Owner: owner, TTL: time.Hour})
		require.NoError(t, err)
		file, err := os.OpenFile(filepath.Join(c.Config(0).DataDir, "state", "state-1.db"), os.O_RDWR, 0)
		require.NoError(t, err)
		defer file.Close()
		c.eventually("the node stops", func(context.Context) bool { // repeats until the record has reached the file
			content, _ := os.ReadFile(file.Name())
			for _, at := range regexp.MustCompile(owner).FindAllIndex(content, -1) {
				_, _ = file.WriteAt([]byte("T"), int64(at[0]))
			}
			return c.Node(0).Err() != nil
		})
		err = c.Node(0).Err()
		if node.ExitCode(err) != node.ExitStorage || !strings.Contains(err.Error(), "restart the node") {
			t.Errorf("exit code %d: %v, want ExitStorage and advice to restart", node.ExitCode(err), err)
		}
		c.Stop(0)
		c.startAll()
		if got, err := c.dial().Get(ctx, lease.GetRequest{Key: "k"}); err != nil || got.Record.Owner != owner {
			t.Errorf("Get() after the restart = %v, %v, want owner %s", got.Record, err, owner)
		}
	})
}
