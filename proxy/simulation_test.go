package proxy_test

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"path"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"golang.org/x/net/netutil"

	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/internal/test/logtest"
	"github.com/leasenode/leasenode/internal/test/pipenet"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
	"github.com/leasenode/leasenode/proxy"
	"github.com/leasenode/leasenode/proxy/internal/objects"
)

// This file runs whole proxies with their default settings on a fake clock, so a sleep takes no real time and is
// exact. The network, the cluster and the application are in memory. cmd/leasenode has the tests with real
// processes.
//
// Replicas are named r1, r2 and so on, in the order in which they start. Each has its proxy on port 80, its metrics
// on port 81, its application on port 82, and its profiles on port 83.
//
// A request's URL tells the application what to do. It is /t/KEY/ACTION?DURATION, or /public/ACTION?DURATION for a
// request without a key:
//
//	wait?9s     responds after 9 s, or returns earlier if the request is canceled
//	compute?9s  responds after 9 s, even if the request is canceled
//	answer?9s   streams its response for 9 s
//	socket?9s   is a WebSocket; after it closes, the application takes 9 s to save the key
//
// Any other action responds immediately. The body of a response is the name of the replica that has served it.

// service is the replicas of one service. It checks that no key is ever in use on two of them.
type service struct {
	*testing.T
	pipenet.Network
	memory *leasetest.Memory // the cluster
	client *http.Client
	// config is for the replicas that start next. sidecar makes their proxies run no command.
	config  proxy.Config
	sidecar bool
	// logsInfo makes them log more than their warnings.
	logsInfo bool
	// logsAccess gives them an access log.
	logsAccess bool
	// application replaces [replica.ServeHTTP], unless it is nil. databaseStore is the store of config.SQLite.
	application   http.Handler
	databaseStore objects.Store
	// descriptors is the file descriptor limit of a proxy, or 0.
	descriptors int
	machine     proxy.Machine
	// neverStepAside makes the replicas a control for their healing.
	neverStepAside bool
	hasOtherGo     bool
	// hidesProcesses keeps a proxy from proving that its application has exited.
	hidesProcesses bool
	// workers limits the connections that an application accepts, unless it is 0.
	workers int
	program leaderProgram
	clock   lease.Clock
	started int
	tasks   sync.WaitGroup

	mu   sync.Mutex
	uses map[string]map[*replica]int // the requests in progress, by key and replica
}

// simulate runs test on the fake clock, with a service that has no replicas yet.
func simulate(t *testing.T, test func(*service)) {
	synctest.Test(t, func(t *testing.T) {
		s := &service{
			T:      t,
			clock:  lease.NewSystemClock(),
			config: proxy.DefaultConfig(),
			uses:   map[string]map[*replica]int{},
		}
		s.memory = leasetest.NewMemory(s.clock)
		s.client = &http.Client{Transport: &http.Transport{DialContext: s.Dial, MaxIdleConnsPerHost: 64}}
		s.config.Service = "tenants"
		s.config.Keys = []string{"/t/{key}/"}
		s.config.Keyless = []string{"/public/"}
		t.Cleanup(s.tasks.Wait)
		test(s)
	})
}

// inEveryMode runs test with each way in which the proxy can learn that the application is done with a key.
//
//	command    The proxy runs the application, and sees it exit.
//	callbacks  The application also responds to a stop callback.
//	sidecar    Something else runs the application, so the proxy can only wait for the grace period.
func inEveryMode(t *testing.T, test func(*service)) {
	for _, mode := range []string{"command", "callbacks", "sidecar"} {
		t.Run(mode, func(t *testing.T) {
			simulate(t, func(s *service) {
				s.sidecar = mode == "sidecar"
				if mode == "callbacks" {
					s.config.Callback = "/hook"
				}
				test(s)
			})
		})
	}
}

// use records that r is working on key, until the returned function is called.
func (s *service) use(r *replica, key string) (done func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.uses[key] == nil {
		s.uses[key] = map[*replica]int{}
	}
	for other, n := range s.uses[key] {
		// The requests of an application that has exited no longer count.
		shared := key != "" && other != r && n > 0 && other.running.Err() == nil
		assert.False(s, shared, "%s is in use on %s and %s", key, other.name, r.name)
	}
	s.uses[key][r]++
	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.uses[key][r]--
	}
}

// replica is a proxy and its application.
type replica struct {
	s      *service
	name   string
	store  *leasetest.Faulty // its connection to the cluster
	disk   faultyDisk
	links  sync.Map // see link
	log    logtest.Buffer
	access logtest.Buffer     // in JSON
	signal context.CancelFunc // begins the proxy's shutdown, as SIGTERM does
	exited chan struct{}      // closed when the proxy has returned
	err    error              // of the proxy

	app      http.Handler
	running  context.Context // until the application has exited
	crash    context.CancelCauseFunc
	threads  chan struct{} // a semaphore, of which each request takes a slot
	open     atomic.Int64  // the requests and callbacks with a key that are in progress
	handlers sync.Map      // by action; see handle
}

// start starts a replica, and returns a second later, when it is ready.
func (s *service) start() *replica { return s.startWithThreads(10_000) }

func (s *service) startWithThreads(threads int) *replica {
	r := s.launch(threads, leasetest.NewFaulty(s.memory))
	time.Sleep(time.Second)
	require.True(s, r.ready(), r.log.String())
	return r
}

// launch starts a replica whose application serves up to threads requests at once. It does not wait.
func (s *service) launch(threads int, store *leasetest.Faulty) *replica {
	s.started++
	r := &replica{
		s:       s,
		name:    fmt.Sprint("r", s.started),
		store:   store,
		exited:  make(chan struct{}),
		threads: make(chan struct{}, threads),
	}
	r.store.FailAll(leasetest.Acquire, leasetest.Fault{DelayBefore: 2 * time.Millisecond})
	r.running, r.crash = context.WithCancelCause(s.Context())
	r.app = cmp.Or[http.Handler](s.application, r)
	c := s.config
	c.Listen = r.name + ":80"
	c.MetricsAddr = r.name + ":81"
	c.Upstream = r.name + ":82"
	level := slog.LevelWarn
	if s.logsInfo {
		level = slog.LevelInfo
	}
	c.Log = slog.New(slog.NewTextHandler(&r.log, &slog.HandlerOptions{Level: level}))
	if s.logsAccess {
		log := slog.New(slog.NewJSONHandler(&r.access, nil))
		c.AccessLog = func(fields []slog.Attr) { log.LogAttrs(s.Context(), slog.LevelInfo, "", fields...) }
	}
	c.Simulate(&s.Network, s.clock, s.descriptors)
	c.SimulateMachine(s.machine)
	c.SimulateStore(s.databaseStore)
	c.SimulateOtherDatabases(s.program.otherDatabases)
	c.SimulateFaults(r.dial, &r.disk)
	if s.hidesProcesses {
		c.HideProcesses()
	}
	if s.hasOtherGo {
		c.SimulateOtherGo()
	}
	if s.neverStepAside {
		c.NeverStepAside()
	}
	if s.sidecar {
		s.tasks.Go(func() {
			_ = r.runApplication(proxy.Process{Terminate: context.Background(), Kill: context.Background()})
		})
	} else {
		c.Command = r.runApplication
	}
	s.Cleanup(func() {
		if s.Failed() {
			s.Logf("log of %s:\n%s", r.name, r.log.String())
		}
	})
	var serving context.Context
	serving, r.signal = context.WithCancel(s.Context())
	s.tasks.Go(func() {
		defer close(r.exited)
		r.err = proxy.Run(serving, r.store, c)
	})
	return r
}

var errKilled = errors.New("killed")

// appConnKey is the context key of the connection on which the application has got a request.
type appConnKey struct{}

// listen starts the application's server.
func (r *replica) listen() (net.Listener, *http.Server) {
	listener, _ := r.s.Listen("tcp", r.name+":82")
	if r.s.workers > 0 {
		listener = netutil.LimitListener(listener, r.s.workers)
	}
	server := &http.Server{Handler: r.app, Protocols: new(http.Protocols)}
	server.ConnContext = func(ctx context.Context, conn net.Conn) context.Context {
		return context.WithValue(ctx, appConnKey{}, conn)
	}
	server.Protocols.SetHTTP1(true)
	server.Protocols.SetUnencryptedHTTP2(true)
	r.s.tasks.Go(func() { _ = server.Serve(listener) })
	return listener, server
}

// runApplication closes its port at SIGTERM, and exits when its handlers have returned.
func (r *replica) runApplication(p proxy.Process) error {
	if p.LeaderOnly {
		return r.runLeader(p)
	}
	listener, server := r.listen()
	defer server.Close()
	defer r.crash(nil)
	context.AfterFunc(p.Kill, func() { r.crash(errKilled) })
	select {
	case <-p.Terminate.Done():
		_ = listener.Close()
	case <-r.running.Done():
	}
	for len(r.threads) > 0 && r.running.Err() == nil {
		time.Sleep(10 * time.Millisecond)
	}
	return context.Cause(r.running)
}

// handle makes the application call h for an action, before it does what it otherwise would. The actions of
// callbacks are "start" and "stop", and that of the default health check is "/".
func (r *replica) handle(action string, h http.HandlerFunc) { r.handlers.Store(action, h) }

// ServeHTTP is the application. The last segment of the path is an action, and the query its duration.
func (r *replica) ServeHTTP(w http.ResponseWriter, request *http.Request) {
	r.threads <- struct{}{}
	defer func() { <-r.threads }()
	key := request.Header.Get("Leasenode-Key")
	if key != "" {
		r.open.Add(1)
		defer r.open.Add(-1)
	}
	done := r.s.use(r, key)
	defer done()
	action := cmp.Or(request.Header.Get("Leasenode-Event"), path.Base(request.URL.Path))
	if h, ok := r.handlers.Load(action); ok {
		h.(http.HandlerFunc)(w, request)
	}
	d, _ := time.ParseDuration(request.URL.RawQuery)
	switch action {
	case "wait": // until the client leaves
		wakeup.Sleep(request.Context(), d)
	case "stop": // lets the handlers of cut connections return
		time.Sleep(time.Millisecond)
	case "compute":
		wakeup.Sleep(r.running, d)
	case "answer":
		w.Header().Set("Content-Type", "text/event-stream")
		// On the fake clock, a write could coincide with each tick of the proxy, which would see a blocked client.
		const offset = time.Microsecond
		for ; d > 0 && wakeup.Sleep(request.Context(), time.Second-offset); d -= time.Second {
			fmt.Fprintln(w)
			w.(http.Flusher).Flush()
			time.Sleep(offset)
		}
	case "socket": // echoes, and then saves for the duration
		conn, buffer, _ := http.NewResponseController(w).Hijack()
		defer conn.Close()
		fmt.Fprint(conn, "HTTP/1.1 101 OK\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
		_, _ = io.Copy(conn, buffer)
		wakeup.Sleep(r.running, d)
		return
	}
	if r.running.Err() != nil {
		// The application has crashed meanwhile, so break the connection instead of responding.
		panic(http.ErrAbortHandler)
	}
	fmt.Fprint(w, r.name)
}

// do returns the status and the body of a response, or "failed".
func (s *service) do(request *http.Request) string {
	response, err := s.client.Do(request)
	if err != nil {
		return "failed"
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err != nil {
		return "failed"
	}
	return fmt.Sprint(response.StatusCode, " ", strings.TrimSpace(string(body)))
}

// request returns a GET. target begins with the path, or with a port.
func (r *replica) request(target string) *http.Request {
	request, err := http.NewRequestWithContext(r.s.Context(), http.MethodGet, "http://"+r.name+target, nil)
	require.NoError(r.s, err)
	return request
}

func (r *replica) get(target string) string { return r.s.do(r.request(target)) }

// begin is get in the background.
func (r *replica) begin(target string) <-chan string {
	result := make(chan string, 1)
	r.s.tasks.Go(func() { result <- r.get(target) })
	time.Sleep(10 * time.Millisecond)
	return result
}

// send returns a connection on which text has been sent.
func (r *replica) send(text string) net.Conn {
	conn, err := r.s.Dial(r.s.Context(), "tcp", r.name+":80")
	require.NoError(r.s, err)
	context.AfterFunc(r.s.Context(), func() { _ = conn.Close() })
	fmt.Fprint(conn, strings.ReplaceAll(text, "\n", "\r\n"))
	return conn
}

// openSocket returns a WebSocket, and a channel that is closed with it.
func (r *replica) openSocket(target string) (net.Conn, <-chan struct{}) {
	conn := r.send("GET " + target + " HTTP/1.1\nHost: a\nConnection: Upgrade\nUpgrade: websocket\n\n")
	status, _ := bufio.NewReader(conn).ReadString('\n')
	if r.s.Context().Err() == nil {
		assert.Contains(r.s, status, " 101 ")
	}
	closed := make(chan struct{})
	r.s.tasks.Go(func() {
		defer close(closed)
		_, _ = io.Copy(io.Discard, conn)
		_ = conn.Close()
	})
	return conn, closed
}

func (r *replica) ready() bool { return strings.HasPrefix(r.health(), "200 ") }

func (r *replica) health() string { return r.get(":81/readyz") }

// keys returns how many keys the replica owns.
func (r *replica) keys() (n int) {
	_, value, _ := strings.Cut(r.get(":81/metrics"), "\nleasenode_replica_keys ")
	_, err := fmt.Sscan(value, &n)
	require.NoError(r.s, err)
	return n
}

// stop sends the proxy SIGTERM, and returns its result.
func (r *replica) stop() error {
	r.signal()
	<-r.exited
	return r.err
}

func timed(f func()) time.Duration {
	began := time.Now()
	f()
	return time.Since(began)
}
