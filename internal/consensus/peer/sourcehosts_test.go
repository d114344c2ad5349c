package peer_test

import (
	"context"
	"errors"
	"net"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/consensus/peer"
	"github.com/leasenode/leasenode/internal/test/memdir"
)

// hostsFile is a resolver that the test controls. Dialing a name without an address fails with
// EHOSTUNREACH.
type hostsFile struct {
	mu    sync.Mutex
	addrs map[string]string
}

func (h *hostsFile) set(name, addr string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.addrs[name] = addr
}

func (h *hostsFile) dial(ctx context.Context, name string) (net.Conn, error) {
	h.mu.Lock()
	addr := h.addrs[name]
	h.mu.Unlock()
	if addr == "" {
		return nil, syscall.EHOSTUNREACH
	}
	var dialer net.Dialer
	return dialer.DialContext(ctx, "tcp", addr)
}

// connect connects to another node as raft does.
func (p *testPeer) connect(t *testing.T, id string) error {
	t.Helper()
	conn, err := p.port.Dial(timeoutContext(t, 10*time.Second), id, peer.PurposeRaft)
	if err == nil {
		_ = conn.Close()
	}
	return err
}

const (
	nameOfN1, nameOfN2 = "one.test:1", "two.test:1"
	sourceOfN2         = "127.0.0.1:1" // the host that it connects from, with the port of its name
)

// restartElsewhere bootstraps a cluster of n1 and n2, and restarts n2 with another address, which
// hosts does not have yet.
func restartElsewhere(t *testing.T) (hosts *hostsFile, n1, n2 *testPeer) {
	t.Helper()
	at := newPeers(t, "n1", "n2", "n2 later").addrs
	hosts = &hostsFile{addrs: map[string]string{nameOfN1: at["n1"], nameOfN2: at["n2"]}}
	ps := &testPeers{t: t, addrs: map[string]string{"n1": nameOfN1, "n2": nameOfN2}, dial: hosts.dial}
	n1, n2 = ps.openAt("n1", at["n1"], memdir.New(t)), ps.openAt("n2", at["n2"], memdir.New(t))
	ps.mustBootstrap(n1, n2)
	n2.close()
	hosts.set(nameOfN2, "")
	return hosts, n1, ps.openAt("n2", at["n2 later"], n2.dir)
}

func TestDialResolvesNameEachTime(t *testing.T) {
	hosts, n1, n2 := restartElsewhere(t)
	hosts.set(nameOfN2, n2.addr)
	assert.NoError(t, n1.connect(t, "n2"))
}

// A DNS cache can return the old address for some time.
func TestDialFallsBackToSourceHost(t *testing.T) {
	hosts, n1, n2 := restartElsewhere(t)
	hosts.set(sourceOfN2, n2.addr)
	require.NoError(t, n2.connect(t, "n1"))
	if err := n1.connect(t, "n2"); err != nil { // n1 has tried the name when n2 connected
		t.Error(err)
	}

	hosts.set(sourceOfN2, "")
	hosts.set(nameOfN2, n2.addr)
	if err := n1.connect(t, "n2"); err == nil {
		t.Error("Dial() to the stale source host succeeded, want an error")
	}
	if err := n1.connect(t, "n2"); err != nil {
		t.Errorf("Dial() after the source host failed = %v, want success by name", err)
	}
}

// If a host refuses connections, the address is right and the peer's process may have ended. The
// failure detector has to see that, so the peer must not be dialed at another address.
func TestDialDoesNotFallBackAfterConnectionRefused(t *testing.T) {
	hosts, n1, n2 := restartElsewhere(t)
	hosts.set(sourceOfN2, n2.addr)
	hosts.set(nameOfN2, n2.addr)
	require.NoError(t, n2.connect(t, "n1"))
	n2.close()
	hosts.set(sourceOfN2, "")
	for range 3 {
		if err := n1.connect(t, "n2"); !errors.Is(err, syscall.ECONNREFUSED) {
			t.Errorf("Dial() to a stopped peer = %v, want ECONNREFUSED", err)
		}
	}
}
