package main

import (
	"errors"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/leasenode/leasenode/cmd/leasenode/internal/devcluster"
	"github.com/leasenode/leasenode/internal/base/certs"
	"github.com/leasenode/leasenode/internal/base/portblock"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/internal/test/porttest"
	"github.com/leasenode/leasenode/internal/test/testsize"
)

// A command must keep working, and be able to exit, even if nobody reads its logs. Most of these tests therefore run
// real processes whose output goes to a pipe that is full or broken. d.runJSON runs a client command that must succeed.

func openPipe(t *testing.T) (r, w *os.File) {
	t.Helper()
	r, w, err := os.Pipe()
	require.NoError(t, err)
	t.Cleanup(func() { _, _ = r.Close(), w.Close() })
	return r, w
}

// fullPipe returns a pipe on which every write blocks.
func fullPipe(t *testing.T) *os.File {
	t.Helper()
	_, w := openPipe(t)
	size, err := unix.FcntlInt(w.Fd(), unix.F_GETPIPE_SZ, 0)
	if err == nil {
		_, err = w.Write(make([]byte, size))
	}
	require.NoError(t, err)
	return w
}

// brokenPipe returns a pipe without a reader, on which every write fails.
func brokenPipe(t *testing.T) *os.File {
	t.Helper()
	r, w := openPipe(t)
	_ = r.Close()
	return w
}

// forUnreadPipes runs test twice: for a full pipe, and for a broken one. The function unread redirects a command's
// output to such pipes, and sets variables that make gRPC and OpenTelemetry log something too.
func forUnreadPipes(t *testing.T, test func(t *testing.T, unread func(*exec.Cmd))) {
	for name, pipe := range map[string]func(*testing.T) *os.File{"full": fullPipe, "broken": brokenPipe} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(t, func(cmd *exec.Cmd) {
				cmd.Stdout, cmd.Stderr = pipe(t), pipe(t)
				cmd.Env = append(cmd.Env, "GRPC_GO_LOG_SEVERITY_LEVEL=info", "OTEL_EXPORTER_OTLP_TIMEOUT=invalid", "OTEL_TRACES_SAMPLER=invalid")
			})
		})
	}
}

func TestServeWithUnreadOutput(t *testing.T) {
	t.Parallel()
	forUnreadPipes(t, func(t *testing.T, unread func(*exec.Cmd)) {
		d := &devCluster{nodes: 1, api: porttest.Row(t, 3)}
		peer := portblock.Addr(d.api + 1)
		p := launchWith(t, unread, "serve", "--id", "n1", "--data-dir", t.TempDir(), "--api-addr", d.endpoints(),
			"--peer-addr", peer, "--cluster", "n1="+peer, "--otlp-endpoint", "http://"+portblock.Addr(d.api+2))
		d.runJSON(t, new(any), "init")
		p.signal(t, syscall.SIGHUP)
		d.runJSON(t, new(any), "acquire", "k", "--owner", "o")
		p.terminate(t)
		assert.Equal(t, exitOK, p.finish(t).code, "exit code")
	})
}

func TestDevWithUnreadOutput(t *testing.T) {
	testsize.Full(t, "waits for two flushes")
	t.Parallel()
	forUnreadPipes(t, func(t *testing.T, unread func(*exec.Cmd)) {
		d := &devCluster{dir: t.TempDir(), nodes: 1, api: porttest.Row(t, 2*devcluster.MaxNodes)}
		p := launchWith(t, unread, "dev", "--nodes", "1", "--data-dir", d.dir,
			"--api-port", strconv.Itoa(d.api), "--peer-port", strconv.Itoa(d.api+devcluster.MaxNodes))
		d.runJSON(t, new(any), "acquire", "k", "--owner", "o")
		d.runJSON(t, new(any), "dev", "restart", "n1", "--data-dir", d.dir)
		p.signal(t, syscall.SIGHUP)
		assert.Equal(t, exitOK, p.finish(t).code, "exit code")
	})
}

func TestClientsWithUnreadOutput(t *testing.T) {
	t.Parallel()
	d := startDev(t, 1)
	forUnreadPipes(t, func(t *testing.T, unread func(*exec.Cmd)) {
		lock := launchWith(t, unread, "lock", t.Name(), "--endpoints", d.endpoints(), "--ttl", "1h", "--", "sh", "-c", "exit 7")
		assert.Equal(t, 7, lock.finish(t).code, "lock")
		d.assertFree(t, t.Name())
	})
	// A short command dies silently from SIGPIPE, as usual in a pipeline. Go reports that as exit code -1.
	head := func(cmd *exec.Cmd) { cmd.Stdout = brokenPipe(t) }
	assert.Equal(t, outcome{code: -1}, launchWith(t, head, "status", "--endpoints", d.endpoints()).finish(t), "status | head")
}

func TestLostLogLinesAreCounted(t *testing.T) {
	a := &app{stderr: brokenPipe(t)}
	deps := a.nodeDeps(newServeOptions())
	polltest.Eventually(t, waitTimeout, "a line is counted", func() bool {
		deps.Logger.Info("lost")
		return deps.DroppedLogLines() > 0
	})
	a.flushDiagnostics()
}

// The CA file of a running node is deleted. Each SIGHUP must cause a reload, which shows as an error in the log.
func TestHangupReloadsCertificates(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	port := porttest.Row(t, 2)
	now := time.Now()
	ca := filepath.Join(dir, certs.CAFile)
	peer := portblock.Addr(port + 1)
	cert, key := certs.Paths(dir, "n1")
	require.NoError(t, errors.Join(certs.CreateCA(dir, now), certs.Issue(dir, certs.Request{Name: "n1"}, now)))
	p := launch(t, "serve", "--id", "n1", "--data-dir", t.TempDir(), "--api-addr", portblock.Addr(port),
		"--peer-addr", peer, "--cluster", "n1="+peer, "--peer-listen", ":"+strconv.Itoa(port+1), "--allow-unauthenticated",
		"--tls-cert", cert, "--tls-key", key, "--tls-ca", ca)
	awaitLog := func(text string, times int) {
		polltest.Eventually(t, waitTimeout, "the node logs "+text, func() bool { return strings.Count(p.stderr.String(), text) >= times })
	}
	awaitLog("ports=peer", 1) // part of a warning that the node logs after it has read the files
	require.NoError(t, os.Remove(ca))
	for i := range 2 { // the node also notices the deletion by itself, but logs that only once
		p.signal(t, syscall.SIGHUP)
		awaitLog("TLS reload failed", i+1)
	}
}

// A file size limit of zero makes the node's next write fail. It must exit even if nobody reads its log.
func TestStorageFailureStopsNode(t *testing.T) {
	testsize.Full(t, "waits for a flush")
	t.Parallel()
	failStorage := func(t *testing.T, change func(*exec.Cmd)) string {
		d := &devCluster{nodes: 1, api: porttest.Row(t, 2)}
		peer := portblock.Addr(d.api + 1)
		p := launchWith(t, change, "serve", "--id", "n1", "--data-dir", t.TempDir(), "--api-addr", d.endpoints(), "--peer-addr", peer, "--cluster", "n1="+peer)
		d.runJSON(t, new(any), "init")
		d.runJSON(t, new(any), "acquire", "before", "--owner", "o")
		require.NoError(t, unix.Prlimit(p.cmd.Process.Pid, unix.RLIMIT_FSIZE, &unix.Rlimit{}, nil))
		// This acquire makes the node write. Its own result does not matter.
		launch(t, "acquire", "after", "--owner", "o", "--endpoints", d.endpoints(), "--timeout", "30s")
		got := p.finish(t)
		if got.code <= 0 {
			t.Errorf("exit code %d, want a failure", got.code)
		}
		return got.stderr
	}
	forUnreadPipes(t, func(t *testing.T, unread func(*exec.Cmd)) { failStorage(t, unread) })

	// If the log is read, it must have the cause.
	if log := failStorage(t, func(*exec.Cmd) {}); !regexp.MustCompile(`(?m)^leasenode: .*file too large`).MatchString(log) {
		t.Error("the final message is missing")
	}
}

// The cluster is unreachable, so each command keeps connecting, which is when it reloads its certificate.
func TestLongRunningCommandsLogAFailedReload(t *testing.T) {
	t.Parallel()
	for line, want := range map[string]string{
		"watch":          "TLS reload failed",
		"lock k -- true": "TLS reload failed",
		"proxy --service s --key main --upstream 127.0.0.1:1 --log-format json --listen " + porttest.Addrs(t, 1)[0]: `"@message":"TLS reload failed"`,
	} {
		t.Run(strings.Fields(line)[0], func(t *testing.T) {
			t.Parallel()
			dir := t.TempDir()
			require.NoError(t, certs.CreateCA(dir, time.Now()))
			require.NoError(t, certs.Issue(dir, certs.Request{Name: "c"}, time.Now()))
			cert, key := certs.Paths(dir, "c")
			var connected atomic.Bool
			node := httptest.NewUnstartedServer(nil)
			node.Config.ConnState = func(net.Conn, http.ConnState) { connected.Store(true) }
			node.Start()
			defer node.Close()

			p := launch(t, append([]string{
				"--endpoints", node.Listener.Addr().String(),
				"--tls-cert", cert, "--tls-key", key, "--tls-ca", filepath.Join(dir, certs.CAFile),
			}, strings.Fields(line)...)...)
			polltest.Eventually(t, waitTimeout, "it has loaded the certificate", connected.Load)
			require.NoError(t, os.WriteFile(cert, nil, 0o600))
			polltest.Eventually(t, waitTimeout, "it logs", func() bool { return strings.Contains(p.stderr.String(), want) })
		})
	}
}
