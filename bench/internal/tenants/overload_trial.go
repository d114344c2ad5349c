package tenants

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"maps"
	"math"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasenode/leasenode/bench/internal/measure"
	"github.com/leasenode/leasenode/bench/internal/proc"
	"github.com/leasenode/leasenode/bench/internal/sut"
	"github.com/leasenode/leasenode/internal/base/certs"
	"github.com/leasenode/leasenode/internal/base/proccluster"
	"github.com/leasenode/leasenode/internal/base/tlsfiles"
)

const (
	quietTenants = 10
	// aftermath is longer than a TTL. The end of a flood closes thousands of connections, which is a load too.
	aftermath = 4 * time.Second
)

// overloadTrial floods replica 0.
type overloadTrial struct {
	scheme   string
	limit    proc.Cgroup
	name     string // of the flood
	duration time.Duration

	service *service
	args    []string // of both proxies
}

func (o *overloadTrial) run(t *trial, ctx context.Context) error {
	if err := o.start(ctx, t); err != nil {
		return err
	}
	var polls sync.WaitGroup
	defer polls.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	// A fence or a move cuts the long poll of a tenant.
	var cut atomic.Int64
	for i := range quietTenants {
		path := fmt.Sprintf("/tenants/quiet%d/wait?ms=%d", i, trialTimeout.Milliseconds())
		polls.Go(func() {
			_ = o.newObserver(path).send(ctx)
			cut.Add(1)
		})
	}
	err := o.service.proxies.Await(ctx, func(ctx context.Context) error {
		keys, err := o.service.keys(ctx)
		if err == nil && keys[0] != quietTenants {
			return fmt.Errorf("the replica has %v tenants", keys[0])
		}
		return err
	})
	if err != nil {
		return err
	}
	if err := o.service.startProxy(ctx, 1, o.args...); err != nil { // only now, or it would get some of those tenants
		return err
	}

	if err := o.flood(ctx); err != nil {
		return err
	}
	time.Sleep(aftermath)
	err = o.recordMetrics(ctx)
	t.results.check(o.scheme+", "+lostTenants, float64(cut.Load()), exactly(0))
	return err
}

func (o *overloadTrial) start(ctx context.Context, t *trial) (err error) {
	o.service, err = t.newService(withoutCallbacks)
	if err != nil {
		return err
	}
	dir, err := filepath.Abs(t.dir)
	if err != nil {
		return err
	}
	store := filepath.Join(dir, "store")
	if err := os.Mkdir(store, 0o700); err != nil {
		return err
	}
	args := []string{"--no-balance", "--capacity", "500", "--sqlite", store}
	if o.scheme == "https" {
		files, err := createCertificate(dir)
		if err != nil {
			return err
		}
		args = append(args, "--listen-tls-cert", files.Cert, "--listen-tls-key", files.Key, "--listen-tls-ca", files.CA)
	}
	o.args = slices.Concat(args, []string{"--", "node", "-e", app})

	o.service.env = append(os.Environ(), "TMPDIR="+dir)
	o.service.prefixes = map[int][]string{0: o.limit.Prefix()}
	return o.service.startProxy(ctx, 0, o.args...)
}

func createCertificate(dir string) (tlsfiles.Files, error) {
	const name, host = "proxy", "127.0.0.1"
	files := tlsfiles.Files{CA: filepath.Join(dir, certs.CAFile)}
	files.Cert, files.Key = certs.Paths(dir, name)
	caErr := certs.CreateCA(dir, time.Now())
	issueErr := certs.Issue(dir, certs.Request{Name: name, Hosts: []string{host}}, time.Now())
	return files, errors.Join(caErr, issueErr)
}

// flood runs the floods, and records what the observers have seen meanwhile.
func (o *overloadTrial) flood(ctx context.Context) error {
	observers := o.observers()
	for _, b := range observers {
		_ = b.send(ctx) // connects
	}
	command := []string{"/proc/self/exe", FloodCommand, o.name, o.scheme + "://" + o.service.addrs[0]}
	flooder, err := o.service.startProcess("flooder", command)
	if err != nil {
		return err
	}
	flooding, stop := context.WithTimeout(ctx, o.duration)
	defer stop()
	var running sync.WaitGroup
	for _, b := range observers {
		running.Go(func() {
			for ; flooding.Err() == nil; time.Sleep(250 * time.Millisecond) {
				b.observe(ctx)
			}
		})
	}
	o.recordHealth(flooding)
	err = errors.Join(proccluster.Cluster{flooder}.Exited(), flooder.Kill())
	running.Wait()

	results := &o.service.trial.results
	for _, name := range slices.Sorted(maps.Keys(observers)) {
		b, figure := observers[name], o.scheme+", "+name
		b.transport.CloseIdleConnections()
		results.record(figure+": requests", float64(len(b.latencies)))
		results.record(figure+": failed", float64(b.failed))
		results.record(figure+": median (ms)", float64(measure.Quantile(b.latencies, 0.5).Milliseconds()))
		results.record(figure+": slowest (ms)", float64(measure.Quantile(b.latencies, 1).Milliseconds()))
		if !b.request.Close { // new connections wait behind the flood's in the kernel
			results.require(figure+": failed", exactly(0))
		}
	}
	return err
}

// recordHealth samples the health of both replicas until ctx ends. That includes their probes of each other.
func (o *overloadTrial) recordHealth(ctx context.Context) {
	faults := 0
	for ; ctx.Err() == nil; time.Sleep(time.Second) {
		healthy, err := o.service.metric(ctx, `leasenode_proxy_health{reason="",state="healthy"}`)
		if ctx.Err() == nil && (err != nil || slices.Contains(healthy, 0)) {
			faults++
		}
	}
	o.service.trial.results.check(o.scheme+", samples with an unhealthy replica", float64(faults), exactly(0))
}

func (o *overloadTrial) observers() map[string]*observer {
	reconnecting := o.newObserver("/tenants/quiet1/")
	reconnecting.request.Close = true
	ready := o.newObserver("/readyz")
	ready.request.URL.Scheme, ready.request.URL.Host = "http", o.service.metricsAddrs[0]
	return map[string]*observer{
		"neighbor":                 o.newObserver("/tenants/quiet0/"),
		"neighbor that reconnects": reconnecting,
		"/readyz":                  ready,
	}
}

func (o *overloadTrial) recordMetrics(ctx context.Context) error {
	metrics, err := sut.Scrape(ctx, "http://"+o.service.metricsAddrs[0]+"/metrics")
	if err != nil {
		return err
	}
	const renewals = "leasenode_holder_renewal_duration_seconds"
	slowest := math.Inf(1)
	for name, count := range metrics {
		var bound float64
		_, err := fmt.Sscanf(name, renewals+`_bucket{le="%g"}`, &bound)
		if err == nil && count == metrics[renewals+"_count"] {
			slowest = min(slowest, bound)
		}
	}
	results := &o.service.trial.results
	results.record(o.scheme+", slowest renewal (ms)", math.Round(slowest*1000))
	results.record(o.scheme+", requests received", metrics["leasenode_proxy_requests_total"])
	results.record(o.scheme+", requests shed", metrics[`leasenode_proxy_errors_total{reason="overloaded"}`])
	results.record(o.scheme+", memory afterward (MiB)", math.Ceil(metrics["process_resident_memory_bytes"]/(1<<20)))
	results.sanityCheck("the number of renewals", metrics[renewals+"_count"], atLeast(o.duration.Seconds()/2))
	results.sanityCheck("the proxy's part of the CPU limit",
		metrics["process_cpu_seconds_total"]/o.duration.Seconds()/overloadCores, atLeast(0.25))
	return nil
}

// observer repeats one request, on connections of its own.
type observer struct {
	transport *http.Transport
	request   *http.Request
	latencies []time.Duration
	failed    int
}

func (o *overloadTrial) newObserver(target string) *observer {
	address := &url.URL{Scheme: o.scheme, Host: o.service.addrs[0], Opaque: target}
	return &observer{
		transport: &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}},
		request:   &http.Request{Method: http.MethodGet, URL: address, Header: http.Header{}},
	}
}

func (b *observer) observe(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	began := time.Now()
	if err := b.send(ctx); err != nil {
		b.failed++
	}
	b.latencies = append(b.latencies, time.Since(began))
}

func (b *observer) send(ctx context.Context) error {
	response, err := b.transport.RoundTrip(b.request.WithContext(ctx))
	if err != nil {
		return err
	}
	defer func() { _ = response.Body.Close() }()
	_, err = io.Copy(io.Discard, response.Body)
	if response.StatusCode >= http.StatusMultipleChoices {
		return errors.New(response.Status)
	}
	return err
}
