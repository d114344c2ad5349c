package tenants

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httputil"
	"net/textproto"
	"net/url"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/leasenode/leasenode/bench/internal/measure"
	"github.com/leasenode/leasenode/bench/internal/proc"
)

// This file is the throughput phase. It puts three proxies in front of the same application, an nginx with a fixed
// response, and loads them in turn: leasenode proxy, a "bare" reverse proxy from Go's standard library, and
// another nginx.

// BareCommand is the first argument of the child process that calls [ServeBare].
const BareCommand = "bare-proxy"

const (
	// These are parts of the names of figures.
	ours       = "leasenode proxy"
	bare       = "bare proxy"
	rateSuffix = ", requests/s"

	rounds = 21
	nginx  = "/usr/sbin/nginx"
	// The arguments of nginxConfig are the address to listen on, that of the application, and the directive that
	// handles a request.
	nginxConfig = `daemon off; master_process off; pid %[1]s.pid; events {}
http {
	client_body_temp_path .; proxy_temp_path .; fastcgi_temp_path .; uwsgi_temp_path .; scgi_temp_path .;
	access_log off; keepalive_requests 100000000; proxy_http_version 1.1; proxy_set_header Connection "";
	upstream app { server %[2]s; keepalive 128; keepalive_requests 100000000; }
	server { listen %[1]s; location / { %[3]s; } }
}`
)

// This phase uses a service's slots for replicas, in s.proxies and s.addrs, for its four servers.
const (
	oursSlot = iota
	bareSlot
	nginxSlot
	appSlot
)

// ServeBare forwards requests from addr to upstream.
func ServeBare(addr, upstream string) error {
	return http.ListenAndServe(addr, newBareProxy(upstream))
}

func newBareProxy(upstream string) http.Handler {
	proxy := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: upstream})
	proxy.Transport = &http.Transport{MaxIdleConnsPerHost: 128, DisableCompression: true}
	proxy.BufferPool = &buffers{sync.Pool{New: func() any { return new(buffer) }}}
	return proxy
}

type buffer [32 << 10]byte

// buffers implements [httputil.BufferPool].
type buffers struct{ pool sync.Pool }

func (b *buffers) Get() []byte  { return b.pool.Get().(*buffer)[:] }
func (b *buffers) Put(p []byte) { b.pool.Put((*buffer)(p)) }

// throughputPhase compares leasenode proxy with a bare Go reverse proxy and with nginx.
func (s *Suite) throughputPhase(ctx context.Context) error {
	if err := s.runTrial(ctx, nil, (*trial).throughput); err != nil {
		return err
	}
	ratio := s.results.median(ours+rateSuffix) / s.results.median(bare+rateSuffix)
	s.results.record(ours+", rate relative to the "+bare, ratio)
	return nil
}

func (t *trial) throughput(ctx context.Context) error {
	s, err := t.newService(withoutCallbacks)
	if err != nil {
		return err
	}
	if err := s.startContenders(ctx); err != nil {
		return err
	}
	for range rounds {
		for proxy, name := range []string{oursSlot: ours, bareSlot: bare, nginxSlot: "nginx"} {
			if err := s.measureRate(ctx, proxy, name); err != nil {
				return err
			}
		}
	}
	return nil
}

// startContenders starts the three proxies. leasenode proxy starts the application, which the others use too.
func (s *service) startContenders(ctx context.Context) error {
	dir, upstream := s.trial.dir, s.addrs[appSlot]
	// The response is "PID EPOCH", as readOwner expects. The leading 0 makes the epoch a number even if the
	// request has no such header.
	const respond = `return 200 "$pid 0$http_leasenode_epoch"`
	configs := map[string][]byte{
		"app.conf":   fmt.Appendf(nil, nginxConfig, upstream, upstream, respond),
		"proxy.conf": fmt.Appendf(nil, nginxConfig, s.addrs[nginxSlot], upstream, "proxy_pass http://app"),
	}
	for name, config := range configs {
		if err := os.WriteFile(filepath.Join(dir, name), config, 0o644); err != nil {
			return err
		}
	}

	args := []string{"--upstream", upstream, "--", nginx, "-e", "stderr", "-p", dir, "-c", "app.conf"}
	if err := s.startProxy(ctx, oursSlot, args...); err != nil {
		return err
	}
	if err := s.startBaseline(ctx, bareSlot, "/proc/self/exe", BareCommand, s.addrs[bareSlot], upstream); err != nil {
		return err
	}
	return s.startBaseline(ctx, nginxSlot, nginx, "-e", "stderr", "-p", dir, "-c", "proxy.conf")
}

// startBaseline runs a command as proxy i, and waits until it passes a request through.
func (s *service) startBaseline(ctx context.Context, i int, command ...string) error {
	proxy, err := s.startProcess(fmt.Sprint("proxy", i), command)
	if err != nil {
		return err
	}
	s.proxies[i] = proxy
	return s.proxies.Await(ctx, func(ctx context.Context) error {
		_, err := s.get(ctx, i, "/")
		return err
	})
}

// measureRate loads one proxy for one round, and records its rate and CPU time under name. It writes requests
// directly to TCP connections, because the CPU time of http.Client would hide the differences between the proxies.
func (s *service) measureRate(ctx context.Context, proxy int, name string) error {
	var conns []*textproto.Conn
	for range callers {
		conn, err := textproto.Dial("tcp", s.addrs[proxy])
		if err != nil {
			return err
		}
		defer func() { _ = conn.Close() }()
		context.AfterFunc(ctx, func() { _ = conn.Close() })
		conns = append(conns, conn)
	}

	var cpu []time.Duration // the proxy's total at the start and at the end of the measurement
	var usageErr error
	load := measure.Load{
		Clients: callers,
		Warm:    100 * time.Millisecond,
		Window:  500 * time.Millisecond,
		AtEdge: func() {
			usage, err := proc.UsageOf(s.proxies[proxy].PID())
			cpu = append(cpu, usage.CPU)
			usageErr = errors.Join(usageErr, err)
		},
	}
	result, err := load.Run(ctx, func(_ context.Context, i int) error {
		if err := conns[i].PrintfLine("GET %s HTTP/1.1\r\nHost: bench\r\n", path(i)); err != nil {
			return err
		}
		o, err := readOwner(http.ReadResponse(conns[i].R, nil))
		if err == nil && name == ours && o.epoch == 0 {
			return errors.New("the request was served without a lease")
		}
		if err != nil {
			return err
		}
		return o.checkRows(s.acknowledged.of(i))
	})
	err = errors.Join(err, usageErr, result.FirstFailure)
	if err != nil {
		return err
	}

	micros := float64((cpu[1] - cpu[0]).Microseconds())
	s.trial.results.record(name+rateSuffix, result.Rate())
	s.trial.results.record(name+", µs of CPU per request", micros/float64(result.Units))
	return nil
}
