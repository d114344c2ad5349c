package storage_test

import (
	"fmt"
	"io"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/consensus/storage"
	"github.com/leasenode/leasenode/internal/test/memdir"
	"github.com/leasenode/leasenode/internal/test/polltest"
)

// counter is a state machine that counts its entries.
type counter struct {
	mu sync.Mutex
	n  int
}

func (c *counter) Apply(*raft.Log) any {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.n++
	return c.n
}

func (c *counter) value() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.n
}

func (c *counter) Snapshot() (raft.FSMSnapshot, error) { return counterSnapshot(c.value()), nil }

func (c *counter) Restore(r io.ReadCloser) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	_, err := fmt.Fscan(r, &c.n)
	return err
}

type counterSnapshot int

func (n counterSnapshot) Persist(sink raft.SnapshotSink) error {
	if _, err := fmt.Fprintln(sink, int(n)); err != nil {
		return err
	}
	return sink.Close()
}

func (counterSnapshot) Release() {}

// peer is a real raft node on real stores.
type peer struct {
	*raft.Raft
	*counter
	stores *storage.Stores
}

// startPeers starts a connected raft node in each directory. It skips empty names.
func startPeers(t *testing.T, dirs []string) []*peer {
	t.Helper()
	var members raft.Configuration
	transports := make([]*raft.InmemTransport, len(dirs))
	for i := range dirs {
		id := fmt.Sprintf("n%d", i)
		members.Servers = append(members.Servers, raft.Server{ID: raft.ServerID(id), Address: raft.ServerAddress(id)})
		_, transports[i] = raft.NewInmemTransport(raft.ServerAddress(id))
	}
	for i, a := range transports {
		for j, b := range transports {
			if i != j {
				a.Connect(members.Servers[j].Address, b)
			}
		}
	}
	peers := make([]*peer, len(dirs))
	for i, dir := range dirs {
		if dir == "" {
			continue
		}
		conf := raft.DefaultConfig()
		conf.LocalID = members.Servers[i].ID
		conf.Logger = hclog.NewNullLogger()
		conf.HeartbeatTimeout = 100 * time.Millisecond
		conf.ElectionTimeout = 100 * time.Millisecond
		conf.LeaderLeaseTimeout = 50 * time.Millisecond
		conf.CommitTimeout = 5 * time.Millisecond
		conf.TrailingLogs = 5
		conf.SnapshotInterval = time.Hour
		s := open(t, config(t, dir))
		p := &peer{counter: &counter{}, stores: s}
		exists, err := raft.HasExistingState(s.Logs, s.Stable, s.Snapshots)
		require.NoError(t, err)
		if !exists {
			err = raft.BootstrapCluster(conf, s.Logs, s.Stable, s.Snapshots, transports[i], members)
			require.NoError(t, err)
		}
		p.Raft, err = raft.NewRaft(conf, p.counter, s.Logs, s.Stable, s.Snapshots, transports[i])
		require.NoError(t, err)
		peers[i] = p
	}
	return peers
}

func stopPeers(t *testing.T, peers []*peer) {
	t.Helper()
	for _, p := range peers {
		if p != nil {
			require.NoError(t, p.Shutdown().Error())
			closeStores(t, p.stores)
		}
	}
}

// apply applies n entries.
func apply(t *testing.T, peers []*peer, n int) {
	t.Helper()
	for done := 0; done < n; {
		polltest.Eventually(t, polltest.Limit(), "a leader", func() bool {
			for _, p := range peers {
				if p != nil && p.State() == raft.Leader {
					if err := p.Raft.Apply([]byte("one more"), time.Second).Error(); err == nil {
						done++
					}
					return true
				}
			}
			return false
		})
	}
}

// A follower that lags behind the start of the leader's log receives a snapshot, and then
// entries that leave a gap after its own log.
func TestRaftContinuesAfterASnapshot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dirs := []string{memdir.New(t), memdir.New(t), memdir.New(t)}
		peers := startPeers(t, dirs)
		apply(t, peers, 10)
		stopPeers(t, peers)

		// The third node stays down, while the others apply 50 more entries and truncate their logs.
		peers = startPeers(t, []string{dirs[0], dirs[1], ""})
		apply(t, peers, 50)
		for _, p := range peers[:2] {
			polltest.Eventually(t, polltest.Limit(), "all entries are applied", func() bool { return p.value() >= 60 })
			require.NoError(t, p.Raft.Snapshot().Error())
			if first, err := p.stores.Logs.FirstIndex(); first < 40 || err != nil {
				t.Fatalf("FirstIndex() = %d, %v; want at least 40", first, err)
			}
		}
		apply(t, peers, 10)
		stopPeers(t, peers)

		for range 2 { // the second time from the stored state
			peers = startPeers(t, dirs)
			apply(t, peers, 10)
			polltest.Eventually(t, polltest.Limit(), "the counters converge", func() bool {
				n := peers[0].value()
				return n >= 80 && peers[1].value() == n && peers[2].value() == n
			})
			if first, err := peers[2].stores.Logs.FirstIndex(); first < 40 || err != nil {
				t.Errorf("FirstIndex() = %d, %v; want at least 40", first, err)
			}
			stopPeers(t, peers)
		}
	})
}
