package portblock_test

import (
	"net"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/base/portblock"
)

// A port stays reserved without a listener, so that a stopped node can restart on it.
func TestPortsAreNeverShared(t *testing.T) {
	seen := map[string]bool{}
	take := func(addr string) {
		if seen[addr] {
			t.Fatalf("%s was allocated twice", addr)
		}
		seen[addr] = true
	}
	for range 50 {
		p, err := portblock.Claim()
		require.NoError(t, err)
		defer p.Close()
		addrs, err := p.Addrs(99)
		require.NoError(t, err)
		for _, addr := range addrs {
			take(addr)
		}
		first, err := p.Row(20)
		require.NoError(t, err)
		for port := first; port < first+20; port++ {
			take(portblock.Addr(port))
		}
		if _, err := p.Row(60); err == nil { // a block has 150 ports
			t.Fatal("Row(60) succeeded beyond the end of the block")
		}
	}
}

func TestRowSkipsPortsInUse(t *testing.T) {
	p, err := portblock.Claim()
	require.NoError(t, err)
	defer p.Close()
	first, err := p.Row(1)
	require.NoError(t, err)
	ln, err := net.Listen("tcp", portblock.Addr(first+2))
	if err != nil {
		t.Skipf("another process uses the port: %v", err)
	}
	defer ln.Close()
	if row, err := p.Row(2); err != nil || row <= first+2 {
		t.Errorf("Row(2) = %d, %v, want ports above %d, which is in use", row, err, first+2)
	}
}
