// Package tenants measures "leasenode proxy": how long tenants wait when their replica fails or
// restarts, and what the proxy adds to a request. It needs node and Debian's nginx.
package tenants

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"net/http"
	"net/http/httputil"
	"net/textproto"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/leasenode/leasenode/bench/internal/measure"
	"github.com/leasenode/leasenode/bench/internal/proc"
	"github.com/leasenode/leasenode/bench/internal/report"
	"github.com/leasenode/leasenode/bench/internal/suite"
	"github.com/leasenode/leasenode/bench/internal/sut"
	"github.com/leasenode/leasenode/internal/base/portblock"
	"github.com/leasenode/leasenode/internal/base/proccluster"
)

const intro = `# Tenants behind leasenode proxy

Three proxies with a TTL of 10 s each run a Node.js application without state or callbacks. After a fault, 32 callers
request the victim's tenants through the survivors, and retry until each is served at a new epoch. A lost host has all
its processes suspended, so its leases must expire. Its callers time out and retry every 250 ms, because a request that
was forwarded to it fails only 5 s after the expiry. A rolling restart takes each replica out of rotation before SIGTERM.

For throughput, the proxies take turns in front of one nginx with a fixed response, with 32 connections. The bare proxy
is httputil.ReverseProxy with connection and buffer pools, and default garbage collection. nginx has one worker.
Figures are medians, with the range.`

// Suite is "bench tenants".
type Suite struct {
	suite.Options
	only    []string
	names   []string // of the figures, in order
	figures map[string][]float64
}

// Flags implements [suite.Suite].
func (s *Suite) Flags(flags *flag.FlagSet) {
	s.only = []string{"takeover", "restart", "throughput"}
	suite.SubsetFlag(flags, "only", &s.only)
}

// Validate implements [suite.Suite].
func (s *Suite) Validate() error { return nil }

// Run implements [suite.Suite].
func (s *Suite) Run(ctx context.Context, o suite.Options) (*report.Report, error) {
	s.Options, s.figures = o, map[string][]float64{}
	phases := map[string][]func(*trial, context.Context) error{
		"takeover":   slices.Repeat([]func(*trial, context.Context) error{(*trial).crash, (*trial).loseHost}, 3),
		"restart":    {(*trial).restart},
		"throughput": {(*trial).throughput},
	}
	r := &report.Report{Intro: intro, Body: "## Results\n\n" + report.Header("figure", "measured")}
	for _, phase := range s.only {
		for _, run := range phases[phase] {
			if err := s.runTrial(ctx, r, run); err != nil {
				return nil, fmt.Errorf("%s: %w", phase, err)
			}
		}
	}
	for _, name := range s.names {
		r.Body += report.Line(name, report.Summary(s.figures[name]))
	}
	r.Body += "\n## Targets\n\n" + report.Header("figure", "relative to", "ratio", "target", "result")
	s.compare(r, crashed+firstServed, report.Goal{Versus: lost + firstServed, Comparison: report.AtMost, Bound: 0.03})
	s.compare(r, crashed+allServed, report.Goal{Versus: lost + allServed, Comparison: report.AtMost, Bound: 0.15})
	s.compare(r, ours+rate, report.Goal{Versus: bare + rate, Comparison: report.AtLeast, Bound: 0.85})
	return r, nil
}

func (s *Suite) compare(r *report.Report, figure string, g report.Goal) {
	row := report.Row{Figures: map[report.System][]float64{report.Leasenode: s.figures[figure], g.Versus: s.figures[string(g.Versus)]}}
	if ratio, ok := row.Ratio(g.Versus); ok {
		r.Targets = append(r.Targets, report.Target{Name: figure, Verdict: row.Check(g)})
		r.Body += report.Line(figure, g.Versus, fmt.Sprintf("%.3f", ratio.Value), fmt.Sprint(g.Comparison, g.Bound), row.Check(g))
	}
}

func (s *Suite) record(name string, value float64) {
	if s.figures[name] == nil {
		s.names = append(s.names, name)
	}
	s.figures[name] = append(s.figures[name], value)
	fmt.Fprintf(s.Progress, "%s: %.3f\n", name, value)
}

// trial runs one scenario, with a new cluster and three proxies.
type trial struct {
	*Suite
	dir     string
	cluster *sut.Cluster
	proxies proccluster.Cluster
	addrs   []string // of the proxies, and then of a shared upstream
	client  *http.Client
}

func (s *Suite) runTrial(ctx context.Context, r *report.Report, run func(*trial, context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, 3*time.Minute)
	defer cancel()
	t := &trial{Suite: s, proxies: make(proccluster.Cluster, replicas), client: &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: callers}}}
	ports, err := portblock.Claim()
	if err != nil {
		return err
	}
	defer func() { _ = ports.Close() }()
	if t.addrs, err = ports.Addrs(replicas + 1); err != nil {
		return err
	}
	if t.dir, err = os.MkdirTemp(s.Dir, "trial-"); err != nil {
		return err
	}
	if t.cluster, err = sut.StartLeasenode(ctx, sut.Home{Dir: t.dir}, sut.Leasenode{Binary: s.Leasenode}); err != nil {
		return err
	}
	r.AddVersion(t.cluster.Version())
	return errors.Join(run(t, ctx), t.proxies.Kill(), t.cluster.Close())
}

// start runs a command as proxy i, and waits until it passes a request through.
func (t *trial) start(ctx context.Context, i int, command ...string) (err error) {
	name := fmt.Sprint("proxy", i)
	t.proxies[i], err = proccluster.Start(proccluster.Command{Name: name, Path: command[0], Args: command[1:], Log: filepath.Join(t.dir, name+".log")})
	if err != nil {
		return err
	}
	return t.proxies.Await(ctx, func(ctx context.Context) error {
		_, err := t.get(ctx, i, "/")
		return err
	})
}

func (t *trial) startProxy(ctx context.Context, i int, args ...string) error {
	command := []string{t.Leasenode, "proxy", "--endpoints", strings.Join(t.cluster.Addrs(), ","), "--listen", t.addrs[i], "--key", "/tenants/{key}/", "--ttl", "10s"}
	return t.start(ctx, i, append(command, args...)...)
}

// owner is an application's response. The epoch is 0 for a request without a key.
type owner struct{ pid, epoch int }

func (t *trial) get(ctx context.Context, proxy int, path string) (owner, error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+t.addrs[proxy]+path, nil)
	if err != nil {
		return owner{}, err
	}
	return readOwner(t.client.Do(request))
}

func readOwner(response *http.Response, failure error) (o owner, _ error) {
	if failure != nil {
		return o, failure
	}
	defer func() { _ = response.Body.Close() }()
	if _, err := fmt.Fscanf(response.Body, "%d %d", &o.pid, &o.epoch); err != nil || response.StatusCode != http.StatusOK {
		return o, fmt.Errorf("unexpected response with status %s", response.Status)
	}
	return o, nil
}

const (
	replicas, perReplica, callers = 3, 1000, 32
	app                           = `require('http').createServer((req, res) => res.end(process.pid + ' ' + (req.headers['leasenode-epoch'] ?? 0))).listen(process.env.PORT, '127.0.0.1')`

	crashed, lost          = "application killed", "host lost"
	firstServed, allServed = ", seconds to the first tenant", ", seconds to all tenants"
)

func path(tenant int) string { return fmt.Sprintf("/tenants/%d/", tenant) }

// each calls f concurrently for 0 to n-1, and returns the first error.
func each(n int, f func(int) error) error {
	var group errgroup.Group
	group.SetLimit(callers)
	for i := range n {
		group.Go(func() error { return f(i) })
	}
	return group.Wait()
}

// fill starts the replicas and returns the owners of their tenants.
func (t *trial) fill(ctx context.Context) ([]owner, error) {
	for i := range replicas {
		if err := t.startProxy(ctx, i, "--", "node", "-e", app); err != nil {
			return nil, err
		}
	}
	owners := make([]owner, replicas*perReplica)
	read := func(i int) (err error) {
		owners[i], err = t.get(ctx, i%replicas, path(i))
		return err
	}
	if err := each(len(owners), read); err != nil {
		return nil, err
	}
	sut.Sleep(ctx, 5*time.Second)          // new leases join their sessions
	return owners, each(len(owners), read) // some may have moved
}

func (t *trial) crash(ctx context.Context) error {
	return t.takeOver(ctx, crashed, func(pid int) error { return syscall.Kill(pid, syscall.SIGKILL) })
}

func (t *trial) loseHost(ctx context.Context) error {
	err := t.takeOver(ctx, lost, func(int) error {
		t.client.Timeout = 250 * time.Millisecond // see intro
		return signalTree(t.proxies[0], syscall.SIGSTOP)
	})
	if p := t.proxies[0]; p != nil && p.Running() {
		_ = signalTree(p, syscall.SIGKILL) // some processes exit with their parent
	}
	return err
}

// signalTree signals a process and then its descendants.
func signalTree(p *proccluster.Process, signal syscall.Signal) (err error) {
	all, _ := p.Tree()
	for _, process := range all {
		err = errors.Join(err, process.Signal(signal))
	}
	return err
}

// takeOver calls fault with the process ID of replica 0's application, and requests its tenants.
func (t *trial) takeOver(ctx context.Context, name string, fault func(pid int) error) error {
	owners, err := t.fill(ctx)
	if err != nil {
		return err
	}
	victim, err := t.get(ctx, 0, "/")
	var tenants []int
	for i, o := range owners {
		if o.pid == victim.pid {
			tenants = append(tenants, i)
		}
	}
	if err != nil || len(tenants) < perReplica*9/10 {
		return errors.Join(err, fmt.Errorf("the victim has %d tenants, want about %d", len(tenants), perReplica))
	}
	began, served := time.Now(), make([]time.Duration, len(tenants))
	if err := fault(victim.pid); err != nil {
		return err
	}
	var failed atomic.Int64
	err = each(len(tenants), func(i int) error {
		for {
			o, err := t.get(ctx, 1+i%(replicas-1), path(tenants[i]))
			if served[i] = time.Since(began); err == nil {
				return o.checkReplaces(owners[tenants[i]])
			}
			if failed.Add(1); !sut.Sleep(ctx, 10*time.Millisecond) {
				return err
			}
		}
	})
	t.record(name+", tenants", float64(len(tenants)))
	t.record(name+firstServed, slices.Min(served).Seconds())
	t.record(name+allServed, slices.Max(served).Seconds())
	t.record(name+", failed requests", float64(failed.Load()))
	return err
}

func (o owner) checkReplaces(old owner) error {
	if o.pid == old.pid || o.epoch <= old.epoch {
		return fmt.Errorf("a tenant of %+v is served by %+v, want another process and a higher epoch", old, o)
	}
	return nil
}

// restart restarts each replica while the callers request all tenants in turn through the others.
func (t *trial) restart(ctx context.Context) error {
	owners, err := t.fill(ctx)
	if err != nil {
		return err
	}
	var restarting, sent, failed atomic.Int64
	var load sync.WaitGroup
	stalls := make([]time.Duration, callers)
	for caller := range callers {
		load.Go(func() {
			for restarting.Load() < replicas {
				began, proxy := time.Now(), (int(restarting.Load())+1+caller%(replicas-1))%replicas
				if _, err := t.get(ctx, proxy, path(int(sent.Add(1))%len(owners))); err != nil {
					failed.Add(1)
				}
				stalls[caller] = max(stalls[caller], time.Since(began))
			}
		})
	}
	for i := range replicas {
		err = errors.Join(err, t.proxies[i].Stop(time.Minute), t.startProxy(ctx, i, "--", "node", "-e", app))
		restarting.Add(1)
	}
	load.Wait()
	t.record("rolling restart, requests", float64(sent.Load()))
	t.record("rolling restart, failed requests", float64(failed.Load()))
	t.record("rolling restart, longest stall in seconds", slices.Max(stalls).Seconds())
	return errors.Join(err, each(len(owners), func(i int) error {
		o, err := t.get(ctx, i%replicas, path(i))
		return cmp.Or(err, o.checkReplaces(owners[i]))
	}))
}

// BareCommand is the first argument of the child process that calls [ServeBare].
const BareCommand = "bare-proxy"

const (
	ours, bare, rate = "leasenode proxy", "bare proxy", ", requests/s"
	rounds           = 21
	nginx            = "/usr/sbin/nginx"
	nginxConfig      = `daemon off; master_process off; pid %[1]s.pid; events {}
http {
	client_body_temp_path .; proxy_temp_path .; fastcgi_temp_path .; uwsgi_temp_path .; scgi_temp_path .;
	access_log off; keepalive_requests 100000000; proxy_http_version 1.1; proxy_set_header Connection "";
	upstream app { server %[2]s; keepalive 128; keepalive_requests 100000000; }
	server { listen %[1]s; location / { %[3]s; } }
}`
)

// ServeBare forwards requests from addr to upstream.
func ServeBare(addr, upstream string) error {
	proxy := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: upstream})
	proxy.Transport = &http.Transport{MaxIdleConnsPerHost: 128, DisableCompression: true}
	proxy.BufferPool = &buffers{sync.Pool{New: func() any { return new([32 << 10]byte) }}}
	return http.ListenAndServe(addr, proxy)
}

type buffers struct{ pool sync.Pool }

func (b *buffers) Get() []byte  { return b.pool.Get().(*[32 << 10]byte)[:] }
func (b *buffers) Put(p []byte) { b.pool.Put((*[32 << 10]byte)(p)) }

func (t *trial) throughput(ctx context.Context) error {
	upstream := t.addrs[replicas]
	err := errors.Join(
		os.WriteFile(filepath.Join(t.dir, "app.conf"), fmt.Appendf(nil, nginxConfig, upstream, upstream, `return 200 "$pid 0$http_leasenode_epoch"`), 0o644),
		os.WriteFile(filepath.Join(t.dir, "proxy.conf"), fmt.Appendf(nil, nginxConfig, t.addrs[2], upstream, "proxy_pass http://app"), 0o644),
		t.startProxy(ctx, 0, "--upstream", upstream, "--", nginx, "-e", "stderr", "-p", t.dir, "-c", "app.conf"),
		t.start(ctx, 1, "/proc/self/exe", BareCommand, t.addrs[1], upstream),
		t.start(ctx, 2, nginx, "-e", "stderr", "-p", t.dir, "-c", "proxy.conf"),
	)
	for n := 0; n < rounds*replicas && err == nil; n++ {
		err = t.round(ctx, n%replicas, []string{ours, bare, "nginx"}[n%replicas])
	}
	return err
}

// round loads one proxy. It avoids http.Client, whose CPU time would hide the differences.
func (t *trial) round(ctx context.Context, proxy int, name string) error {
	var conns []*textproto.Conn
	for range callers {
		conn, err := textproto.Dial("tcp", t.addrs[proxy])
		if err != nil {
			return err
		}
		defer func() { _ = conn.Close() }()
		context.AfterFunc(ctx, func() { _ = conn.Close() })
		conns = append(conns, conn)
	}
	var cpu []time.Duration
	var usageErr error
	load := measure.Load{Clients: callers, Warm: 100 * time.Millisecond, Window: 500 * time.Millisecond, AtEdge: func() {
		usage, err := proc.UsageOf(t.proxies[proxy].PID())
		cpu, usageErr = append(cpu, usage.CPU), errors.Join(usageErr, err)
	}}
	result, err := load.Run(ctx, func(_ context.Context, i int) error {
		if err := conns[i].PrintfLine("GET %s HTTP/1.1\r\nHost: bench\r\n", path(i)); err != nil {
			return err
		}
		o, err := readOwner(http.ReadResponse(conns[i].R, nil))
		if err == nil && name == ours && o.epoch == 0 {
			return errors.New("the request was served without a lease")
		}
		return err
	})
	t.record(name+rate, result.Rate())
	t.record(name+", µs of CPU per request", float64((cpu[1]-cpu[0]).Microseconds())/float64(result.Units))
	return errors.Join(err, usageErr, result.FirstFailure)
}
