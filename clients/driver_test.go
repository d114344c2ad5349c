//go:build unix

package clients_test

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/test/clustertest"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/internal/test/proctest"
	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/lease"
)

// language is a client library under test. The same scenarios run against each library through its driver, a small
// program that creates one holder, with default logging.
//
// A driver takes a driverConfig as its last argument, and connects as the CLI's environment variables say. It reads
// driverRequests from stdin until that ends, executes them concurrently, and prints driverEvents. All three types are
// JSON, one value per line. With driverConfig.Candidate, it reads no requests, and takes part in elections instead.
type language struct {
	name    string
	styles  []style // in which its candidates are written
	command func(t *testing.T) *exec.Cmd
}

func languages() []language {
	return []language{
		{name: "Go", styles: []style{waiting, supervised}, command: func(t *testing.T) *exec.Cmd {
			return groupCommand(t, os.Args[0], "-test.run=^TestGoDriver$")
		}},
		{name: "TypeScript", styles: []style{waiting}, command: func(t *testing.T) *exec.Cmd {
			return nodeCommand(t, "typescript/test/driver.js")
		}},
		{name: "Python", styles: []style{waiting, interrupted}, command: func(t *testing.T) *exec.Cmd {
			return python(t, nil, "python/tests/driver.py")
		}},
	}
}

func nodeCommand(t *testing.T, args ...string) *exec.Cmd {
	t.Helper()
	proctest.RequireTypeScript(t, "typescript")
	return groupCommand(t, "node", args...)
}

type driverConfig struct {
	TTLMs int64 `json:"ttl_ms,omitempty"`
	// TimeoutMs limits each call, and the shutdown. start sets it.
	TimeoutMs int64 `json:"timeout_ms"`
	// Relays maps node addresses to the relays (the test's proxies) that the Go driver dials instead. Otherwise the
	// driver would bypass them once it learns the leader's address, which a relay cannot rewrite in gRPC's binary
	// errors.
	Relays map[string]string `json:"relays,omitempty"`
	// FailReleases makes the Go driver use a releaseFailer.
	FailReleases bool `json:"fail_releases,omitempty"`
	// Candidate makes the driver a leader or a standby.
	Candidate *candidateConfig `json:"candidate,omitempty"`

	endpoints, env []string
	// relayed makes startRoles connect each process to the first node, through a relay of its own.
	relayed bool
}

type candidateConfig struct {
	Style style `json:"style"`
	// Keys has one key for each election.
	Keys         []string `json:"keys"`
	ResourcePort int      `json:"resource_port"`
}

type driverRequest struct {
	// Op is one of:
	//   - acquire, release or shutdown
	//   - run, which works under the lease until it is fenced, and then acquires the key again
	//   - job, which acquires the key with default options, does Work, and releases the key
	//   - watch, which follows the held keys with Prefix. It reports reset before a listing, listed for each of its
	//     records, synced after it, and changed for each later event.
	//   - return, which returns from the main function without a shutdown
	//   - cancel, which cancels all open calls, and can be followed only by return
	Op        string `json:"op"`
	Key       string `json:"key"`
	Prefix    string `json:"prefix,omitempty"`
	AtLeastMs int64  `json:"at_least_ms,omitempty"`
	// Work is what a job does under its lease: nothing (""), "release" the lease, "shutdown" the holder, "throw" an
	// exception, or "wait" for the key that it already holds.
	Work string `json:"work,omitempty"`
}

type driverEvent struct {
	// Event is acquired, released, shutdown, error, finished for a job, or started and stopped for
	// the work of a run.
	Event string `json:"event"`
	Key   string `json:"key"`
	Epoch uint64 `json:"epoch,string"`
	// Reason is that of an error, or the kind of a change, such as "acquired".
	Reason string `json:"reason"`
	// RemainingMs is the time from an acquired event until the lease would be fenced.
	RemainingMs int64 `json:"remaining_ms"`
}

// driver is a running driver program.
type driver struct {
	t        *testing.T
	process  *os.Process
	requests *json.Encoder
	stdout   *os.File
	events   *json.Decoder
	logPath  string
	wait     func() *os.ProcessState
}

// callTimeout limits a driver's calls. Some long scenarios wait for a call to time out, after the default of TypeScript
// and Python.
func callTimeout() time.Duration { return testsize.Pick(10*time.Second, polltest.Limit()) }

// start runs the driver until the test ends, with the addresses of all nodes of clusters.
func (l language) start(t *testing.T, config driverConfig, clusters ...*clustertest.Cluster) *driver {
	t.Helper()
	for _, cluster := range clusters {
		for _, node := range cluster.Nodes {
			config.endpoints = append(config.endpoints, node.APIAddr)
		}
	}
	config.TimeoutMs = callTimeout().Milliseconds()
	argument, err := json.Marshal(config)
	require.NoError(t, err)
	cmd := l.command(t)
	cmd.Args = append(cmd.Args, string(argument))
	cmd.Env = append(append(cmd.Environ(), config.env...), "LEASENODE_ENDPOINTS="+strings.Join(config.endpoints, ","))
	log, err := os.Create(filepath.Join(t.TempDir(), "stderr"))
	require.NoError(t, err)
	defer log.Close()
	stdout, writer, err := os.Pipe()
	require.NoError(t, err)
	defer writer.Close()
	cmd.Stdout = writer
	cmd.Stderr = log
	stdin, err := cmd.StdinPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	d := &driver{t: t, process: cmd.Process, requests: json.NewEncoder(stdin), stdout: stdout, events: json.NewDecoder(stdout), logPath: log.Name()}
	d.wait = sync.OnceValue(func() *os.ProcessState {
		_ = cmd.Wait() // the state says how it has ended
		return cmd.ProcessState
	})
	t.Cleanup(func() {
		state := d.wait() // killed by the test's context
		_ = stdout.Close()
		if t.Failed() {
			t.Logf("process %d, %v, %s:\n%s", state.Pid(), state, argument, d.log())
		}
	})
	return d
}

func (d *driver) send(request driverRequest) {
	d.t.Helper()
	require.NoError(d.t, d.requests.Encode(request))
}

func (d *driver) next() (event driverEvent) {
	d.t.Helper()
	require.NoError(d.t, d.stdout.SetReadDeadline(time.Now().Add(polltest.Limit())))
	require.NoError(d.t, d.events.Decode(&event), "next event")
	return event
}

// expect returns the next event, and fails unless it has the name.
func (d *driver) expect(name string) driverEvent {
	d.t.Helper()
	event := d.next()
	require.Equal(d.t, name, event.Event, "event %+v", event)
	return event
}

// await skips events until one has the name.
func (d *driver) await(name string) {
	d.t.Helper()
	require.NoError(d.t, d.stdout.SetReadDeadline(time.Now().Add(polltest.Limit())))
	for event := (driverEvent{}); event.Event != name; {
		if err := d.events.Decode(&event); err != nil {
			d.t.Fatalf("got %v after event %+v, want %s", err, event, name)
		}
		d.t.Logf("event %+v", event)
	}
}

// do sends request and expects an event.
func (d *driver) do(request driverRequest, event string) driverEvent {
	d.t.Helper()
	d.send(request)
	return d.expect(event)
}

// awaitExit skips all further events, and waits until the process has exited.
func (d *driver) awaitExit() *os.ProcessState {
	d.t.Helper()
	require.NoError(d.t, d.stdout.SetReadDeadline(time.Now().Add(polltest.Limit())))
	_, err := io.Copy(io.Discard, d.stdout)
	require.NoError(d.t, err, "wait for the exit")
	return d.wait()
}

func (d *driver) log() string {
	d.t.Helper()
	text, err := os.ReadFile(d.logPath)
	require.NoError(d.t, err)
	return string(text)
}

// TestGoDriver is not a test, but the main function of the Go driver, for which the test binary runs itself.
func TestGoDriver(t *testing.T) {
	if flag.NArg() == 0 {
		t.Skip("runs as a subprocess of TestScenarios")
	}
	var config driverConfig
	require.NoError(t, json.Unmarshal([]byte(flag.Arg(0)), &config))
	if config.Candidate != nil && config.Candidate.Style == supervised {
		runSupervised(t, config)
		return
	}
	c, err := client.Dial(strings.Split(os.Getenv("LEASENODE_ENDPOINTS"), ","),
		client.WithDialer(func(ctx context.Context, addr string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "tcp", cmp.Or(config.Relays[addr], addr))
		}),
		client.WithClusterID(os.Getenv("LEASENODE_CLUSTER_ID")), client.WithTokenFile(os.Getenv("LEASENODE_TOKEN_FILE")),
		client.WithTLS(client.TLSFiles{CA: os.Getenv("LEASENODE_TLS_CA"), Cert: os.Getenv("LEASENODE_TLS_CERT"), Key: os.Getenv("LEASENODE_TLS_KEY")}))
	require.NoError(t, err)
	defer c.Close()
	var store lease.Store = c
	if config.FailReleases {
		store = releaseFailer{c}
	}
	h, err := holder.New(store, holder.Config{TTL: time.Duration(config.TTLMs) * time.Millisecond})
	require.NoError(t, err)
	defer h.Close()
	if config.Candidate != nil {
		runCandidate(t, h, config)
		return
	}
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	d := &goDriver{client: c, holder: h, cancel: cancel, timeout: time.Duration(config.TimeoutMs) * time.Millisecond}
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		var request driverRequest
		require.NoError(t, json.Unmarshal(lines.Bytes(), &request))
		if request.Op == "return" {
			return
		}
		running.Go(func() {
			if err := d.execute(ctx, request); err != nil {
				emit(driverEvent{Event: "error", Key: request.Key, Reason: string(lease.CodeOf(err))})
			}
		})
	}
}

// goDriver executes driverRequests with the Go holder, as driver.js and driver.py do with theirs.
type goDriver struct {
	client  *client.Client
	holder  *holder.Holder
	cancel  context.CancelFunc
	timeout time.Duration
	leases  sync.Map
}

func emit(event driverEvent) { _ = json.NewEncoder(os.Stdout).Encode(event) }

func (d *goDriver) execute(ctx context.Context, request driverRequest) error {
	call, cancel := context.WithTimeout(ctx, d.timeout)
	defer cancel()
	atLeast := holder.WithAtLeast(time.Duration(request.AtLeastMs) * time.Millisecond)
	switch key := request.Key; request.Op {
	case "acquire":
		l, err := d.holder.Acquire(call, key, atLeast)
		if err != nil {
			return err
		}
		d.leases.Store(key, l)
		emit(driverEvent{Event: "acquired", Key: key, Epoch: l.Epoch(), RemainingMs: l.Remaining().Milliseconds()})
	case "release":
		l, _ := d.leases.Load(key)
		if err := l.(*holder.Lease).Release(call); err != nil {
			return err
		}
		emit(driverEvent{Event: "released", Key: key})
	case "run":
		err := d.holder.Run(ctx, key, func(ctx context.Context, l *holder.Lease) error {
			emit(driverEvent{Event: "started", Key: key, Epoch: l.Epoch()})
			<-ctx.Done()
			emit(driverEvent{Event: "stopped", Key: key})
			return nil
		}, holder.WithReacquire())
		fmt.Fprintln(os.Stderr, "run returned:", err)
	case "job":
		if err := d.job(ctx, request, atLeast); err != nil {
			return err
		}
		emit(driverEvent{Event: "finished", Key: key})
	case "watch":
		return d.watch(ctx, request.Prefix)
	case "cancel":
		d.cancel()
	case "shutdown":
		if err := d.holder.Shutdown(call); err != nil {
			return err
		}
		emit(driverEvent{Event: "shutdown"})
	}
	return nil
}

// job runs request.Work under the lease. A panic stands in for an exception, and becomes an error.
func (d *goDriver) job(ctx context.Context, request driverRequest, option holder.RunOption) (err error) {
	defer func() {
		if thrown := recover(); thrown != nil {
			err = fmt.Errorf("panic: %v", thrown)
		}
	}()
	return d.holder.Run(ctx, request.Key, func(ctx context.Context, l *holder.Lease) error {
		switch request.Work {
		case "release":
			return l.Release(ctx)
		case "shutdown":
			return d.holder.Shutdown(ctx)
		case "throw":
			panic("the work failed")
		case "wait":
			_, err := d.holder.Await(ctx, l.Key())
			return err
		}
		return nil
	}, option)
}

func (d *goDriver) watch(ctx context.Context, prefix string) error {
	request := lease.WatchRequest{Prefix: prefix, Sync: true, Selection: lease.HeldOnly}
	for update, err := range d.client.Watch(ctx, request) {
		if err != nil {
			return err
		}
		if update.Reset {
			emit(driverEvent{Event: "reset"})
		}
		for _, record := range update.Records {
			emit(driverEvent{Event: "listed", Key: record.Key, Epoch: record.Epoch})
		}
		if update.Synced {
			emit(driverEvent{Event: "synced"})
		}
		for _, event := range update.Events {
			emit(driverEvent{Event: "changed", Key: event.Record.Key, Epoch: event.Record.Epoch, Reason: event.Kind.String()})
		}
	}
	return nil
}
