package app

import (
	"context"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/internal/test/porttest"
)

func TestSocketTablesProveLoopbackOnlyIfComplete(t *testing.T) {
	const header, rest = "sl local_address\n", " 00000000:00000000 00:00000000 00000000 0 0 1 1 0 100 0 0 10 0\n"
	const any4, any6, loopback = "00000000", "00000000000000000000000000000000", "7F00007F" // in either byte order
	table := func(address, state string) string {
		return header + "0: " + address + " " + any4 + ":0000 " + state + rest
	}
	const local, exposed, unknown = "local", "exposed", "unknown"
	for name, tt := range map[string]struct{ tcp, tcp6, want string }{
		"loopback":              {table(loopback+":0050", "0A"), header, local},
		"loopback without IPv6": {table(loopback+":0050", "0A"), "", local},
		"all addresses":         {table(any4+":0050", "0A"), header, exposed},
		"also all of IPv6":      {table(loopback+":0050", "0A"), table(any6+":0050", "0A"), exposed},
		"only another port":     {table(loopback+":0051", "0A"), header, unknown},
		"only a connection":     {table(loopback+":0050", "01"), header, unknown},
		"empty tables":          {header, header, unknown},
		"no tables":             {"", "", unknown},
		"invalid table":         {table(loopback+":0050", "0A"), header + "?\n", unknown},
	} {
		dir := t.TempDir()
		require.NoError(t, os.Mkdir(filepath.Join(dir, "net"), 0o700))
		for file, text := range map[string]string{"tcp": tt.tcp, "tcp6": tt.tcp6} {
			if text != "" {
				require.NoError(t, os.WriteFile(filepath.Join(dir, "net", file), []byte(text), 0o600))
			}
		}
		all, err := bindsAllAddressesInProc(dir, 80)
		assert.Equal(t, tt.want == exposed, all, name)
		assert.Equal(t, tt.want == unknown, err != nil, "%s: %v", name, err)
	}
}

// The application has passed a health check, and passes further ones, but no listener is seen at first.
func TestUnseenListenerIsCheckedAgainAndThenRejected(t *testing.T) {
	for name, tt := range map[string]struct {
		restartsOn string
		want       error
	}{
		"stays unseen":              {want: errExposureUnknown},
		"restarts on loopback":      {restartsOn: "127.0.0.1"},
		"restarts on all addresses": {restartsOn: "0.0.0.0", want: errExposed},
	} {
		t.Run(name, func(t *testing.T) {
			address := porttest.Addrs(t, 1)[0]
			a := &Run{config: Config{RejectsExposure: true}, vitals: newVitals()}
			a.reachedAt.Store(net.TCPAddrFromAddrPort(netip.MustParseAddrPort(address)))
			ctx, stop := context.WithCancel(t.Context())
			var checker sync.WaitGroup
			defer checker.Wait()
			defer stop()
			checker.Go(func() {
				for wakeup.Await(ctx, a.vitals.checkWanted) {
					if tt.restartsOn != "" {
						_, port, _ := net.SplitHostPort(address)
						if listener, err := net.Listen("tcp", net.JoinHostPort(tt.restartsOn, port)); assert.NoError(t, err) {
							t.Cleanup(func() { _ = listener.Close() })
						}
					}
					a.vitals.notePassedCheck()
				}
			})
			err := a.rejectExposure(ctx)
			require.ErrorIs(t, err, tt.want)
			if tt.want != nil {
				assert.ErrorContains(t, err, "--allow-exposed-upstream")
			}
		})
	}
}

func TestApplicationAtANetworkAddressIsExposed(t *testing.T) {
	require.True(t, listensOutsideLoopback(netip.MustParseAddrPort("192.0.2.1:3000")))
}
