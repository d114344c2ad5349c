package proxy

import (
	"net"
	"syscall"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A client that connected during the check would be reset, and could not know that its request was not executed.
func TestPortCheckDoesNotListenForClients(t *testing.T) {
	c := &Config{Listen: "127.0.0.1:0", system: newSystem()}
	c.system.listen = func(network, address string) (net.Listener, error) {
		t.Errorf("the check listens on %s", address)
		return net.Listen(network, address)
	}
	require.NoError(t, c.checkPorts())
}

func TestPortCheckDetectsTakenPort(t *testing.T) {
	taken, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer taken.Close()
	_, port, err := net.SplitHostPort(taken.Addr().String())
	require.NoError(t, err)

	for _, host := range []string{"127.0.0.1", "localhost", "0.0.0.0", "::", ""} {
		c := &Config{Listen: net.JoinHostPort(host, port), system: newSystem()}
		assert.ErrorIs(t, c.checkPorts(), syscall.EADDRINUSE, c.Listen)
		c.Listen = net.JoinHostPort(host, "0")
		assert.NoError(t, c.checkPorts(), c.Listen)
	}
}

// Proxies in containers that share the host's network have nothing else that differs.
func TestPortOfTheCommandIsRandom(t *testing.T) {
	c := &Config{Command: func(Process) error { return nil }, system: newSystem()}
	chosen := map[string]bool{}
	for range 10 {
		address, err := c.freeUpstream("")
		require.NoError(t, err)
		chosen[address] = true
	}
	require.Greater(t, len(chosen), 5)
}
