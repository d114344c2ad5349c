package main

import (
	"cmp"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/base/certs"
	"github.com/leasenode/leasenode/internal/test/logtest"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/internal/test/porttest"
	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/testcluster"
)

// These tests run "leasenode proxy" as a process. A request for /t/k/get is for the key k. The application responds
// with the key and its epoch, so "200 k2" means that k was served at epoch 2.
//
// With --callback, the proxy also tells the application when a key starts and stops. The application logs requests and
// these callbacks in p.seen, as in "start k1", "get k1" and "stop k1".
//
// A release lets the next owner start immediately, so the proxy may release a key only if the application has certainly
// stopped using it. Otherwise the lease must expire. p.awaitFree reports which of the two has happened.

// proxied is a real proxy process. The application behind it is an HTTP server within the test.
//
// A proxy can also run a command, and then checks whether that command is what listens on the upstream port. Most
// commands here only sleep, so the proxy cannot tell when the application exits. A command that runs $RELAY does count
// as the application: the relay listens on the upstream port, and passes connections on to the test's server.
type proxied struct {
	*program
	t                      *testing.T
	store                  *client.Client
	url, metrics, upstream string
	http                   *http.Client
	server                 *http.Server
	seen                   logtest.Buffer // a line per request with a key, or callback
	proceed                chan struct{}  // lets a request for /slow respond
	status                 sync.Map       // the HTTP status to respond with, by path or event; the default is 200
}

// startNode runs a cluster of one node in this process.
func startNode(t *testing.T) *testcluster.Cluster {
	t.Helper()
	skipUnderRaceDetector(t)
	return testcluster.New(t, 1)
}

// skipUnderRaceDetector is for a node that runs in this process on the real clock, which the detector would starve.
func skipUnderRaceDetector(t *testing.T) {
	t.Helper()
	if info, ok := debug.ReadBuildInfo(); ok && slices.Contains(info.Settings, debug.BuildSetting{Key: "-race", Value: "true"}) {
		testsize.Full(t, "runs a node on the real clock, and so only without the race detector")
	}
}

// hang, as a value in proxied.status, makes the application never respond.
const hang = 0

// startProxy returns a proxy that is ready, with the application of [proxied.listen].
func startProxy(t *testing.T, cluster clusterAccess, flags ...string) *proxied {
	t.Helper()
	p := launchProxy(t, cluster, flags...)
	if slices.Contains(flags, supervisedScript) {
		p.pids() // the port must be free until the command starts
	}
	p.listen()
	p.awaitReady()
	return p
}

// launchProxy returns a proxy that is waiting for its application.
func launchProxy(t *testing.T, cluster clusterAccess, flags ...string) *proxied {
	t.Helper()
	return launchProxyIn(t, cluster, os.TempDir(), flags...)
}

func launchProxyIn(t *testing.T, cluster clusterAccess, tempDir string, flags ...string) *proxied {
	t.Helper()
	addrs := porttest.Addrs(t, 4)
	listenAddr, metricsAddr, upstreamAddr, behindRelayAddr := addrs[0], addrs[1], addrs[2], addrs[3]
	p := &proxied{
		t:        t,
		store:    cluster.Client(),
		url:      "http://" + listenAddr,
		metrics:  "http://" + metricsAddr,
		upstream: upstreamAddr,
		proceed:  make(chan struct{}),
	}
	p.http = &http.Client{Transport: &http.Transport{DisableKeepAlives: true}, Timeout: waitTimeout}
	if strings.Contains(fmt.Sprint(flags), "$RELAY") {
		p.upstream = behindRelayAddr // where the test's server listens; the relay takes upstreamAddr
	}
	setEnv := func(cmd *exec.Cmd) {
		cmd.Env = append(cmd.Env, "TMPDIR="+tempDir, "RELAY="+os.Args[0]+" relay "+behindRelayAddr)
	}
	if !slices.Contains(flags, fixedKeyFlag) {
		flags = append([]string{"--key", "/t/{key}/", "--keyless", "/"}, flags...)
	}
	p.program = launchWith(t, setEnv, append([]string{
		"proxy", "--endpoints", strings.Join(cluster.Endpoints(), ","), "--health", "/health", "--service", "tenants",
		"--listen", listenAddr, "--metrics-addr", metricsAddr, "--upstream", upstreamAddr, "--shutdown-delay", "0",
		"--ttl", "1h", "--hang-timeout", "1h", "--client-timeout", "1h",
	}, flags...)...)
	p.await("the proxy runs", func() bool { return p.get(p.metrics+"/livez") == "200 ok\n" })
	if !slices.Contains(flags, fixedKeyFlag) { // a standby is ready without its application
		require.Contains(t, p.get(p.metrics+"/readyz"), "503")
	}
	return p
}

// fixedKeyFlag gives every request the key main, in place of the default patterns.
const fixedKeyFlag = "--key=main"

func (p *proxied) awaitReady() {
	p.await("the proxy is ready", func() bool { return p.get(p.metrics+"/readyz") == "200 ok\n" })
}

// supervised appends a command to the flags of a proxy. The command starts a daemon, which is a child in a session of
// its own, and prints both PIDs for [proxied.pids].
func supervised(flags ...string) []string {
	return append(flags, "--", "sh", "-c", supervisedScript)
}

const supervisedScript = "setsid sleep 3000 & echo $$ $!; wait"

func (p *proxied) pids() (command, daemon int) {
	p.await("the command runs", func() bool {
		n, _ := fmt.Sscan(p.stdout.String(), &command, &daemon)
		return n == 2
	})
	return command, daemon
}

// listen starts the application. The callback's event, or else the last element of the path, selects the status in
// p.status. Two paths are special: echo is a WebSocket, and slow waits for p.proceed.
func (p *proxied) listen() {
	p.serve(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		what := cmp.Or(r.Header.Get("Leasenode-Event"), path.Base(r.URL.Path))
		grant := r.Header.Get("Leasenode-Key") + r.Header.Get("Leasenode-Epoch")
		status, _ := p.status.LoadOrStore(what, 200)
		if grant != "" {
			fmt.Fprintln(&p.seen, what, grant)
		}
		if status == hang {
			<-p.t.Context().Done()
			return
		}
		switch what {
		case "echo":
			conn, buffer, _ := http.NewResponseController(w).Hijack()
			defer conn.Close()
			fmt.Fprint(conn, "HTTP/1.1 101 OK\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
			_, _ = io.Copy(conn, buffer)
			return
		case "slow":
			select {
			case <-p.proceed:
			case <-p.t.Context().Done():
			}
		}
		w.Header()["Client"] = r.Header["X-Forwarded-For"]
		w.WriteHeader(status.(int))
		// The two extra headers are normally empty. They show up in the body if a forged one gets through.
		fmt.Fprint(w, grant, r.Header.Get("Leasenode_Key"), r.Header.Get("Upgrade"))
	}))
}

func (p *proxied) serve(application http.Handler) {
	// Retry, because a child process of another test can hold the previous listener between its fork and its exec.
	var listener net.Listener
	p.await("the port is free", func() bool {
		listener, _ = net.Listen("tcp", p.upstream)
		return listener != nil
	})
	server := &http.Server{Handler: application}
	p.server = server
	go func() { _ = server.Serve(listener) }()
	p.t.Cleanup(func() { _ = server.Close() })
}

// get returns "STATUS BODY", or the text of an error. header has alternating names and values.
func (p *proxied) get(url string, header ...string) string {
	r, _ := http.NewRequestWithContext(p.t.Context(), http.MethodGet, url, nil)
	for pair := range slices.Chunk(header, 2) {
		r.Header.Set(pair[0], pair[1])
	}
	response, err := p.http.Do(r)
	if err != nil {
		return err.Error()
	}
	defer response.Body.Close()
	body, _ := io.ReadAll(response.Body)
	return fmt.Sprintf("%d %s", response.StatusCode, body)
}

func (p *proxied) await(what string, holds func() bool) {
	p.t.Helper()
	polltest.Eventually(p.t, waitTimeout, what, holds)
}

func (p *proxied) awaitSeen(text string) {
	p.t.Helper()
	p.await(text, func() bool { return strings.Contains(p.seen.String(), text) })
}

func (p *proxied) lease(key string) lease.Result {
	result, err := p.store.Get(p.t.Context(), lease.GetRequest{Key: "tenants/" + key})
	require.NoError(p.t, err)
	return result
}

// awaitFree waits until nobody holds key. It returns true if the lease was released, and false if it has expired.
func (p *proxied) awaitFree(key string) (released bool) {
	p.t.Helper()
	p.await(key+" is free", func() bool { return p.lease(key).Remaining == 0 })
	endpointsFlag, endpoints := p.cmd.Args[2], p.cmd.Args[3]
	history := launch(p.t, "history", "tenants/"+key, endpointsFlag, endpoints).finish(p.t).stdout
	require.Contains(p.t, history, "acquire")
	return strings.Contains(history, "release")
}

// Proxy a owns k, and b forwards to it. Both drop the headers that a client has forged. When a's application is
// killed, b takes over. The TTL is an hour, so only a release can make that possible.
func TestProxyForwardsOverTLSAndTakesOverAtExit(t *testing.T) {
	t.Parallel()
	cluster := startNode(t)
	dir := t.TempDir()
	require.NoError(t, errors.Join(
		certs.CreateCA(dir, time.Now()),
		certs.Issue(dir, certs.Request{Name: "proxy", Hosts: []string{"127.0.0.1"}}, time.Now()),
	))
	cert, key := certs.Paths(dir, "proxy")
	ca, _ := certs.Paths(dir, "ca")
	flags := []string{
		"--ttl", "1h", "--callback", "/hook", "--listen-tls-cert", cert, "--listen-tls-key", key, "--listen-tls-ca", ca,
		"--", "sh", "-c", "setsid sleep 3000 & echo $$ $!; exec $RELAY",
	}

	// A proxy must refuse to run if its certificate does not cover the address that it advertises.
	misnamed := launchProxy(t, cluster, append([]string{"--advertise", "other:80"}, flags...)...)
	misnamed.listen()
	require.Contains(t, misnamed.finish(t).stderr, "must name the host")

	a := startProxy(t, cluster, flags...)
	b := startProxy(t, cluster, flags...)

	// Nor may a renewal drop that address. The requests below need the previous certificate.
	require.NoError(t, certs.Issue(dir, certs.Request{Name: "proxy", Hosts: []string{"other"}}, time.Now()))
	for _, p := range []*proxied{a, b} {
		p.signal(t, syscall.SIGHUP)
		polltest.Eventually(t, waitTimeout, "the proxy rejects the renewal", func() bool {
			return strings.Contains(p.stderr.String(), "must name the host")
		})
	}

	// Send requests with forged headers to both proxies. The first request makes a the owner.
	for _, p := range []*proxied{a, b} {
		p.url = "https" + strings.TrimPrefix(p.url, "http")
		p.http.Transport.(*http.Transport).TLSClientConfig = &tls.Config{
			InsecureSkipVerify: true,
			GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
				return nil, errors.New("a proxy must not need a certificate for client authentication")
			},
		}
		forged := []string{
			"Leasenode-Key", "x",
			"Leasenode_Key", "x",
			"Leasenode-Epoch", "9",
			"Leasenode-Event", "stop",
			"Connection", "Upgrade, Leasenode-Epoch",
			"Upgrade", "h2c",
		}
		require.Equal(t, "200 k1", p.get(p.url+"/t/k/get", forged...))
		require.Equal(t, "200 ", p.get(p.url+"/other", forged...))
		// Clients must not reach the callback's path, however they spell it.
		require.Contains(t, p.get(p.url+"/HOOK/"), "404")
	}
	require.Equal(t, "start k1\nget k1\nget k1\n", a.seen.String())
	require.Contains(t, a.get(a.metrics+"/metrics"), "leasenode_holder_leases_held 1")

	// Kill a's command. The proxy must kill its daemon too, release the key, and exit in the same way.
	command, daemon := a.pids()
	require.NoError(t, syscall.Kill(command, syscall.SIGKILL))
	require.True(t, a.awaitFree("k"), "the lease must be released")
	require.Error(t, syscall.Kill(daemon, 0), "the key was released while a descendant ran")
	require.Equal(t, "200 k2", b.get(b.url+"/t/k/get"))
	a.finish(t)
	require.Equal(t, "signal: killed", a.cmd.ProcessState.String())

	// b shuts down normally, with a stop callback.
	b.terminate(t)
	require.Equal(t, 0, b.finish(t).code)
	require.Equal(t, "start k2\nget k2\nstop k2\n", b.seen.String())
}

// The server does not descend from the proxy's command, as with "docker run". Neither the command's death nor the
// closed port proves that it has finished saving, so the lease must expire instead of being released.
func TestProxyReleasesNothingForAServerOutsideItsCommand(t *testing.T) {
	t.Parallel()
	p := startProxy(t, startNode(t), supervised()...)
	command, _ := p.pids()
	require.Equal(t, "200 k1", p.get(p.url+"/t/k/get"))
	require.NoError(t, p.server.Close())
	require.NoError(t, syscall.Kill(command, syscall.SIGKILL))
	require.Contains(t, p.finish(t).stderr, "cannot tell when the application exits")
	require.Positive(t, p.lease("k").Remaining, "the lease must be left to expire")
}

// The command leaves its server behind, in another session and ignoring SIGTERM. The proxy must kill that daemon before
// it releases the key, and must leave the keys of other replicas alone.
func TestProxyReleasesOnlyItsOwnKeysAfterItsLastProcess(t *testing.T) {
	t.Parallel()
	cluster := startNode(t)
	const script = `trap 'exit 7' USR1; (setsid sh -c 'trap "" TERM; $RELAY; exec sleep 3000' & echo $$ $!)
		sleep 3000 & wait`
	p := startProxy(t, cluster, "--ttl", "1h", "--", "sh", "-c", script)
	command, daemon := p.pids()
	require.Equal(t, "200 k1", p.get(p.url+"/t/k/get"))
	_, err := p.store.Acquire(t.Context(), lease.AcquireRequest{Key: "tenants/other", Owner: "other", TTL: time.Hour})
	require.NoError(t, err)

	require.NoError(t, syscall.Kill(command, syscall.SIGUSR1))
	p.await("k is released", func() bool { return p.lease("k").Remaining == 0 })
	require.Error(t, syscall.Kill(daemon, 0), "the key was released while the daemon ran")
	require.Equal(t, 7, p.finish(t).code)
	require.Positive(t, p.lease("other").Remaining)
}

// The server descends from the command, but in another PID namespace. When the command exits, the init of that
// namespace adopts the server, which keeps running out of the proxy's reach.
func TestProxyReleasesNothingForAServerThatOutlivesItsCommand(t *testing.T) {
	t.Parallel()
	sandbox := exec.CommandContext(t.Context(), "sleep", "3000")
	sandbox.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWPID}
	if err := sandbox.Start(); err != nil {
		t.Skipf("cannot create a PID namespace: %v", err)
	}
	t.Cleanup(func() { _ = sandbox.Wait() })
	exit := path.Join(t.TempDir(), "exit")
	p := startProxy(t, startNode(t), "--ttl", "1h", "--",
		"nsenter", "--pid", "--target", fmt.Sprint(sandbox.Process.Pid),
		"sh", "-c", `setsid $RELAY >/dev/null 2>&1 & until [ -e "$0" ]; do sleep 0.05; done`, exit)
	require.Equal(t, "200 k1", p.get(p.url+"/t/k/get"))

	require.NoError(t, os.WriteFile(exit, nil, 0o600))
	require.Contains(t, p.finish(t).stderr, "its server has not")
	require.Positive(t, p.lease("k").Remaining, "the lease must be left to expire")
}

// A request is still running at shutdown, in a server outside the command. The proxy cannot see that server exit, so it
// releases the key once the drain timeout and the grace period are over.
func TestProxyDoesNotAwaitAnExitThatItCannotSee(t *testing.T) {
	t.Parallel()
	p := startProxy(t, startNode(t), supervised("--drain-timeout", "1ms", "--grace-period", "0")...)
	go p.get(p.url + "/t/k/slow")
	p.awaitSeen("slow k1")
	p.terminate(t)
	require.True(t, p.awaitFree("k"), "the lease must be released")
}

// After each fault, even the command's daemon must die. The test's server survives, so the key must be left to expire.
func TestProxyKillsTheApplication(t *testing.T) {
	testsize.Full(t, "waits for a lease to expire")
	t.Parallel()
	for name, fault := range map[string]func(*proxied){
		"hung":         func(p *proxied) { p.status.Store("health", hang) },
		"proxy paused": func(p *proxied) { p.signal(p.t, syscall.SIGSTOP) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			p := startProxy(t, startNode(t), supervised("--ttl", "4s", "--hang-timeout", "4s")...)
			_, daemon := p.pids()
			require.Equal(t, "200 k1", p.get(p.url+"/t/k/get"))
			fault(p)
			p.await("the daemon is killed", func() bool { return syscall.Kill(daemon, 0) != nil })
			require.False(t, p.awaitFree("k"), "the upstream is still being served")
		})
	}
}

func TestKilledProxyTakesItsApplicationWithIt(t *testing.T) {
	t.Parallel()
	p := startProxy(t, startNode(t), supervised()...)
	_, daemon := p.pids()
	require.Equal(t, "200 k1", p.get(p.url+"/t/k/get"))
	p.signal(t, syscall.SIGKILL)
	p.await("the daemon is killed", func() bool { return syscall.Kill(daemon, 0) != nil })
	p.finish(t)
	require.Positive(t, p.lease("k").Remaining, "the upstream is still being served")
}

func TestProxyReportsAShutdownThatASecondSignalAbandons(t *testing.T) {
	t.Parallel()
	p := startProxy(t, startNode(t), supervised("--shutdown-delay", "1h")...)
	p.terminate(t)
	p.await("the shutdown begins", func() bool { return p.get(p.metrics+"/readyz") == "503 stopping\n" })
	p.terminate(t)
	result := p.finish(t)
	require.Equal(t, exitFailed, result.code)
	require.Contains(t, result.stderr, "abandoned")
}

// The application responds to one request with 421 (Misdirected Request), which makes the proxy stop the key and tell
// the client 503. The stop callback then fails at least three times. The proxy must keep the lease until a retry of the
// callback succeeds.
func TestProxyReleasesAKeyOnlyAfterItsStopCallback(t *testing.T) {
	t.Parallel()
	p := startProxy(t, startNode(t), "--callback", "/hook", "--drain-timeout", "1s")
	go p.get(p.url + "/t/k/slow") // must not delay the callback forever
	p.awaitSeen("slow k1")
	p.status.Store("stop", 500)
	p.status.Store("unknown", 421)
	require.Contains(t, p.get(p.url+"/t/k/unknown"), "503")
	p.awaitSeen("stop k1\nstop k1\nstop k1\n")
	require.Positive(t, p.lease("k").Remaining)
	p.status.Store("stop", 204)
	require.Equal(t, "200 k2", p.get(p.url+"/t/k/get"))
}

// The proxy is paused during a request, until its lease has expired. The application's late response must become a
// 502, and the same application then serves the next epoch.
func TestProxyWithholdsAResponseAfterAPauseAndKeepsItsApplication(t *testing.T) {
	testsize.Full(t, "waits for a lease to expire")
	t.Parallel()
	p := startProxy(t, startNode(t), supervised("--ttl", "4s", "--callback", "/hook")...)
	response := make(chan string, 1)
	go func() { response <- p.get(p.url + "/t/k/slow") }()
	p.awaitSeen("slow k1")
	p.signal(t, syscall.SIGSTOP)
	p.awaitFree("k")
	p.proceed <- struct{}{}
	p.signal(t, syscall.SIGCONT)
	require.Contains(t, <-response, "502")
	p.awaitSeen("stop k1")
	require.Equal(t, "200 k2", p.get(p.url+"/t/k/get"))
}

// The owner of k loses the cluster. Its application must have got the stop callback when its successor's gets the start.
func TestProxyStopsAKeyInAPartitionBeforeItsSuccessorStarts(t *testing.T) {
	testsize.Full(t, "waits for a lease to expire")
	t.Parallel()
	lost, working := twoRoutes(t)
	owner := startProxy(t, lost, "--ttl", "10s", "--callback", "/hook")
	require.Equal(t, "200 k1", owner.get(owner.url+"/t/k/get"))
	next := launchProxy(t, working, "--ttl", "10s", "--callback", "/hook")
	next.serve(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Leasenode-Event") == "start" {
			fmt.Fprint(&next.seen, owner.seen.String())
		}
	}))
	next.awaitReady()

	lost.Close()
	next.await("the successor starts k", func() bool {
		next.get(next.url + "/t/k/get")
		return next.seen.String() != ""
	})
	require.Contains(t, next.seen.String(), "stop k1", "what the owner's application had seen")
}

// Without a command, the proxy cannot kill an application that hangs, or see one exit. It must let the key expire, and
// acquire it again when the application is healthy.
func TestProxyWithoutACommandLetsKeysExpire(t *testing.T) {
	testsize.Full(t, "waits for a lease to expire")
	t.Parallel()
	for name, fault := range map[string]func(*proxied){
		"hung":      func(p *proxied) { p.status.Store("health", hang) },
		"restarted": func(p *proxied) { _ = p.server.Close(); p.listen() },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			p := startProxy(t, startNode(t), "--ttl", "4s", "--hang-timeout", "4s")
			require.Equal(t, "200 k1", p.get(p.url+"/t/k/get"))
			fault(p)
			require.False(t, p.awaitFree("k"), "the lease must expire")
			p.status.Store("health", 200)
			p.await("the key has a new epoch", func() bool { return p.get(p.url+"/t/k/get") == "200 k2" })
		})
	}
}

// A WebSocket never ends on its own, so a shutdown must close it, instead of waiting for the drain timeout of an hour.
func TestProxyEndsAWebSocketBeforeItsKeyStops(t *testing.T) {
	t.Parallel()
	p := startProxy(t, startNode(t), "--callback", "/hook", "--drain-timeout", "1h")
	r, _ := http.NewRequest(http.MethodGet, p.url+"/t/k/echo", nil)
	r.Header = http.Header{"Connection": {"Upgrade"}, "Upgrade": {"websocket"}}
	response, err := p.http.Transport.RoundTrip(r)
	require.NoError(t, err)
	defer response.Body.Close()
	fmt.Fprintln(response.Body.(io.Writer), "ping")
	_, err = fmt.Fscanf(response.Body, "ping\n")
	require.NoError(t, err)
	p.terminate(t)
	require.Equal(t, 0, p.finish(t).code)
	require.Equal(t, "start k1\necho k1\nstop k1\n", p.seen.String())
}

func TestProxyWarnsAndWaitsWithoutACluster(t *testing.T) {
	t.Parallel()
	addrs := porttest.Addrs(t, 2)
	p := launch(t, "proxy", "--endpoints", addrs[0], "--listen", addrs[1], "--service", "s", "--key", "/{key}/",
		"--", "sleep", "3000")
	polltest.Eventually(t, waitTimeout, "the proxy warns", func() bool {
		return strings.Contains(p.stderr.String(), "waiting for the cluster")
	})
	p.terminate(t)
	require.Equal(t, 0, p.finish(t).code)
}

func TestProxyRequiresAService(t *testing.T) {
	t.Parallel()
	result := launch(t, "proxy", "--listen", ":8080", "--key", "/{key}/", "--", "true").finish(t)
	require.Equal(t, exitUsage, result.code)
	require.Contains(t, result.stderr, "service")
}

// The application echoes X-Forwarded-For in the header Client. Forwarding between proxies must not add an address.
func TestProxyReportsTheClientAlikeThroughOneHopOrTwo(t *testing.T) {
	t.Parallel()
	cluster := startNode(t)
	owner := startProxy(t, cluster)
	other := startProxy(t, cluster)
	client := func(via *proxied) string {
		r, _ := http.NewRequestWithContext(t.Context(), http.MethodGet, via.url+"/t/k/get", nil)
		r.Header.Set("X-Forwarded-For", "192.0.2.1")
		response, err := via.http.Do(r)
		require.NoError(t, err)
		require.NoError(t, response.Body.Close())
		return response.Header.Get("Client")
	}
	for _, via := range []*proxied{owner, other} {
		require.Equal(t, "192.0.2.1, 127.0.0.1", client(via))
	}
}

// A process that runs no command, such as a node or a standby, inherits a child from the shell that it replaces.
func TestProcess1ReapsOrphans(t *testing.T) {
	t.Parallel()
	unshare := []string{"unshare", "--map-root-user", "--pid", "--kill-child", "--mount-proc"}
	if out, err := exec.Command(unshare[0], append(unshare[1:], "true")...).CombinedOutput(); err != nil {
		t.Skipf("cannot create a PID namespace: %v: %s", err, out)
	}
	// One child exits once the shell is gone. The other reports when that one has been reaped.
	const script = `(while [ "$(cat /proc/1/comm)" = sh ]; do sleep 0.05; done) & orphan=$!
		(while [ -e /proc/$orphan ]; do sleep 0.05; done; echo reaped) &
		exec "$@"`
	addrs := porttest.Addrs(t, 3)
	for _, line := range []string{
		fmt.Sprintf("serve --id n1 --data-dir %s --api-addr %s --peer-addr %s --cluster n1=%[3]s", t.TempDir(), addrs[0], addrs[1]),
		"lock k --endpoints " + addrs[2] + " -- true",
	} {
		p := launchWith(t, func(cmd *exec.Cmd) {
			cmd.Args = slices.Concat(unshare, []string{"sh", "-c", script, "sh"}, cmd.Args)
			cmd.Path, cmd.Err = exec.LookPath(unshare[0])
		}, strings.Fields(line)...)
		polltest.Eventually(t, waitTimeout, line+" reaps", func() bool { return p.stdout.String() == "reaped\n" })
	}
}
