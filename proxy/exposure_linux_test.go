package proxy_test

import (
	"context"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"testing"
	"time"
	"unsafe"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/leasenode/leasenode/internal/test/logtest"
	"github.com/leasenode/leasenode/internal/test/memdir"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/internal/test/porttest"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
	"github.com/leasenode/leasenode/proxy"
)

func TestExposedApplicationGetsNoDatabasesOrCallbacks(t *testing.T) {
	t.Parallel()
	const serves, warns, refuses = "serves", "warns", "refuses"
	for name, tt := range map[string]struct {
		network, binds, upstream, alsoTaken string
		allowed, noDatabases, callbacks     bool
		want                                string
	}{
		"loopback":                 {network: "tcp", binds: "127.0.0.1", upstream: "127.0.0.1", want: serves},
		"beside another server":    {network: "tcp", binds: "127.0.0.1", upstream: "127.0.0.1", alsoTaken: "127.0.0.2", want: serves},
		"all addresses":            {network: "tcp", upstream: "127.0.0.1", want: refuses},
		"all addresses of IPv4":    {network: "tcp4", upstream: "127.0.0.1", want: refuses},
		"all addresses, by name":   {network: "tcp", upstream: "localhost", want: refuses},
		"all addresses, allowed":   {network: "tcp", upstream: "127.0.0.1", allowed: true, want: serves},
		"all addresses, no SQLite": {network: "tcp", upstream: "127.0.0.1", noDatabases: true, want: warns},

		"callbacks on loopback":      {network: "tcp", binds: "127.0.0.1", upstream: "127.0.0.1", noDatabases: true, callbacks: true, want: serves},
		"callbacks on all addresses": {network: "tcp", upstream: "127.0.0.1", noDatabases: true, callbacks: true, want: refuses},
		"callbacks, allowed":         {network: "tcp", upstream: "127.0.0.1", noDatabases: true, callbacks: true, allowed: true, want: serves},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			addresses := porttest.Addrs(t, 2)
			_, port, _ := net.SplitHostPort(addresses[1])
			app := &httptest.Server{
				Listener: must(net.Listen(tt.network, net.JoinHostPort(tt.binds, port))),
				Config:   &http.Server{Handler: http.NotFoundHandler()},
			}
			app.Start()
			defer app.Close()
			if tt.alsoTaken != "" {
				defer must(net.Listen("tcp", net.JoinHostPort(tt.alsoTaken, port))).Close()
			}

			var log logtest.Buffer
			c := proxy.DefaultConfig()
			c.Service, c.Keys = "tenants", []string{"/t/{key}/"}
			c.Listen, c.Upstream = addresses[0], net.JoinHostPort(tt.upstream, port)
			c.TTL, c.ShutdownDelay, c.AllowExposedUpstream = time.Hour, 0, tt.allowed
			c.HangTimeout, c.SQLiteTimeout = time.Hour, time.Hour
			if !tt.noDatabases {
				c.SQLite = memdir.New(t)
			}
			if tt.callbacks {
				c.Callback = "/hook"
			}
			ctx, stop := context.WithTimeout(t.Context(), polltest.Limit())
			defer stop()
			c.Log = slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{ReplaceAttr: func(_ []string, a slog.Attr) slog.Attr {
				if a.Key == slog.MessageKey && a.Value.String() == "serving" {
					stop()
				}
				return a
			}}))
			err := proxy.Run(ctx, leasetest.NewMemory(lease.NewSystemClock()), c)

			if tt.want == refuses {
				require.ErrorContains(t, err, "bind it to 127.0.0.1")
				require.ErrorContains(t, err, "--allow-exposed-upstream")
			} else {
				require.NoError(t, err)
			}
			require.Equal(t, tt.want != refuses, strings.Contains(log.String(), "msg=serving"), log.String())
			require.Equal(t, tt.want == warns, strings.Contains(log.String(), "bypass the proxy"), log.String())
		})
	}
}

// systemd's RestrictAddressFamilies denies netlink in the same way.
func TestExposureIsCheckedWithoutNetlink(t *testing.T) {
	t.Parallel()
	runtime.LockOSThread() // the filter applies to this thread, which exits with the test, and to its children
	const load, equals, result = unix.BPF_LD | unix.BPF_W | unix.BPF_ABS, unix.BPF_JMP | unix.BPF_JEQ, unix.BPF_RET
	filter := []unix.SockFilter{
		{Code: load, K: 0}, // the system call
		{Code: equals, K: unix.SYS_SOCKET, Jf: 3},
		{Code: load, K: 16}, // its first argument
		{Code: equals, K: unix.AF_NETLINK, Jf: 1},
		{Code: result, K: unix.SECCOMP_RET_ERRNO | uint32(unix.EAFNOSUPPORT)},
		{Code: result, K: unix.SECCOMP_RET_ALLOW},
	}
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	require.NoError(t, unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0))
	_, _, errno := unix.Syscall(unix.SYS_PRCTL, unix.PR_SET_SECCOMP, unix.SECCOMP_MODE_FILTER, uintptr(unsafe.Pointer(&program)))
	if errno != 0 {
		t.Skip("no seccomp:", errno)
	}
	_, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_DGRAM, unix.NETLINK_SOCK_DIAG)
	require.ErrorIs(t, err, unix.EAFNOSUPPORT)

	const test = "TestExposedApplicationGetsNoDatabasesOrCallbacks"
	output, err := exec.CommandContext(t.Context(), must(os.Executable()), "-test.v", "-test.parallel=16",
		"-test.run=^"+test+"$", "-test.timeout="+polltest.Limit().String()).CombinedOutput()
	assert.NoError(t, err)
	assert.Contains(t, string(output), "--- PASS: "+test+" ")
}
