package app

import (
	"context"
	"io"
	"net"
	"testing"

	"github.com/prometheus/procfs"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/leasenode/leasenode/internal/test/testsize"
)

// checkedServer is a port that a test checks for survival.
type checkedServer struct {
	net.Listener
	upstream *upstream
	sources  map[uint64]bool // the local ports of the checks
}

func newCheckedServer(t *testing.T) *checkedServer {
	listener, err := net.Listen("tcp4", "127.0.0.1:0")
	require.NoError(t, err)
	t.Cleanup(func() { _ = listener.Close() })
	s := &checkedServer{Listener: listener, sources: map[uint64]bool{}}
	s.upstream = newUpstream(func(ctx context.Context, network, address string) (net.Conn, error) {
		// A dial on loopback times out only if this process stalls, and the check then has no result.
		conn, err := Dial(context.WithoutCancel(ctx), network, address)
		if err == nil {
			s.sources[uint64(conn.LocalAddr().(*net.TCPAddr).Port)] = true
		}
		return conn, err
	}, 64<<10)
	return s
}

// serve closes each connection after its client has.
func (s *checkedServer) serve() {
	for {
		conn, err := s.Accept()
		if err != nil {
			return
		}
		_, _ = io.Copy(io.Discard, conn)
		_ = conn.Close()
	}
}

func (s *checkedServer) check(t *testing.T) error {
	return s.upstream.checkSurvival(t.Context(), s.Addr().String())
}

// lingering returns how many of the checks' ports the kernel still keeps.
func (s *checkedServer) lingering(t *testing.T) (n int) {
	system, err := procfs.NewFS("/proc/self")
	require.NoError(t, err)
	//lint:ignore SA1019 The test needs every state.
	sockets, err := system.NetTCP()
	require.NoError(t, err)
	for _, socket := range sockets {
		isClosing := socket.St != unix.BPF_TCP_ESTABLISHED
		if isClosing && s.sources[socket.LocalPort] && socket.RemPort == uint64(s.Addr().(*net.TCPAddr).Port) {
			n++
		}
	}
	return n
}

func TestSurvivalChecksUseUpNoPorts(t *testing.T) {
	testsize.Full(t, "needs nearly all checks to end within survivalTimeout")
	s := newCheckedServer(t)
	go s.serve()
	for range 200 {
		require.NoError(t, s.check(t))
	}
	require.NotEmpty(t, s.sources)
	require.Less(t, s.lingering(t), 10) // a check that times out gives up its port

	require.NoError(t, s.Close())
	require.ErrorIs(t, s.check(t), unix.ECONNREFUSED)
}

func TestSurvivalCheckOfABusyServerLeavesNothing(t *testing.T) {
	s := newCheckedServer(t)
	for range 3 {
		require.NoError(t, s.check(t))
	}
	require.NotEmpty(t, s.sources)
	require.Zero(t, s.lingering(t))

	// The server must later find an ordinary end, or it would log an error.
	conn, err := s.Accept()
	require.NoError(t, err)
	defer conn.Close()
	_, err = conn.Read(make([]byte, 1))
	require.ErrorIs(t, err, io.EOF)
}

func TestSurvivalCheckDoesNotNeedItsFormerPort(t *testing.T) {
	s := newCheckedServer(t)
	go s.serve()
	taken := s.Addr().(*net.TCPAddr).Port
	s.upstream.checkPorts.put(taken)
	require.NoError(t, s.check(t))
	require.Len(t, s.sources, 1)
}
