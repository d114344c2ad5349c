package main

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"sync"
	"sync/atomic"
	"time"

	"github.com/HdrHistogram/hdrhistogram-go"

	"github.com/leasenode/leasenode/lease"
)

// This file generates the load of "leasenode bench". bench decides which requests to send, load sends them from
// concurrent clients, and measurement records how long they take.

const benchOwner = "leasenode-bench"

// bench is one run of the bench command.
type bench struct {
	cluster clusterClient
	plan    benchPlan // the command's flags
	prefix  string    // of all keys of this run
}

func newBench(c clusterClient, plan benchPlan) *bench {
	return &bench{cluster: c, plan: plan, prefix: "bench-" + rand.Text()[:10] + "/"}
}

// measure acquires the keys that op needs, and then measures op.
func (b *bench) measure(ctx context.Context, op string) (*measurement, error) {
	workload := load{clients: b.plan.clients, duration: b.plan.duration, count: b.plan.count, maxSilence: b.plan.timeout}
	switch op {
	case "acquire":
		workload.request = func(ctx context.Context, _ int) error {
			_, err := b.acquire(ctx)
			return err
		}
		return workload.run(ctx), nil
	case "release":
		// A lease can be released only once, so each request needs a key, and the load ends when they are used up.
		keys := max(b.plan.keys, b.plan.count)
		if workload.count == 0 {
			workload.count = keys
		}
		return b.measureOnLeases(ctx, op, workload, keys)
	default:
		return b.measureOnLeases(ctx, op, workload, b.plan.keys)
	}
}

// measureOnLeases acquires that many keys, and then runs the workload, whose requests cycle through their leases.
func (b *bench) measureOnLeases(ctx context.Context, op string, workload load, keys int) (*measurement, error) {
	leases, err := b.prepare(ctx, keys)
	if err != nil {
		return nil, err
	}
	workload.request = func(ctx context.Context, i int) error { return b.use(ctx, op, leases[i%keys]) }
	return workload.run(ctx), nil
}

// prepare acquires n keys. It stops at the first error.
func (b *bench) prepare(ctx context.Context, n int) ([]lease.Record, error) {
	leases := make([]lease.Record, n)
	preparing, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	preparation := load{clients: b.plan.clients, count: n}
	preparation.request = func(ctx context.Context, i int) (err error) {
		leases[i], err = b.acquire(ctx)
		if err != nil {
			fail(err)
		}
		return err
	}
	preparation.run(preparing)
	return leases, context.Cause(preparing)
}

// acquire acquires a key that this run has not used yet.
func (b *bench) acquire(ctx context.Context) (lease.Record, error) {
	ctx, cancel := context.WithTimeout(ctx, b.plan.timeout)
	defer cancel()
	// Like a tenant's key, it ends in 128 random bits. Keys that count up would be cheaper to store.
	var id [16]byte
	_, _ = rand.Read(id[:]) // never fails
	result, err := b.cluster.Acquire(ctx, lease.AcquireRequest{
		Key:       b.prefix + hex.EncodeToString(id[:]),
		Owner:     benchOwner,
		TTL:       b.plan.ttl,
		RequestID: rand.Text(),
	})
	return result.Record, asUnknownOutcome(err)
}

// use renews, releases or reads the lease r, as op says.
func (b *bench) use(ctx context.Context, op string, r lease.Record) error {
	ctx, cancel := context.WithTimeout(ctx, b.plan.timeout)
	defer cancel()
	var err error
	switch op {
	case "renew":
		_, err = b.cluster.Renew(ctx, lease.RenewRequest{Key: r.Key, Owner: r.Owner, Epoch: r.Epoch, TTL: b.plan.ttl})
	case "release":
		_, err = b.cluster.Release(ctx, lease.ReleaseRequest{Key: r.Key, Owner: r.Owner, Epoch: r.Epoch})
	case "get":
		_, err = b.cluster.Get(ctx, lease.GetRequest{Key: r.Key, Consistency: b.plan.consistency})
	}
	return asUnknownOutcome(err)
}

// load is a closed-loop workload: each client has one request in flight. It stops after count
// requests or duration, when the cluster stops responding, or when its context is done.
type load struct {
	clients    int
	count      int           // 0: no limit
	duration   time.Duration // 0: no limit
	maxSilence time.Duration // maximum time without a response; 0: no limit
	// request sends request i, which counts from 0 over all clients.
	request func(ctx context.Context, i int) error
}

// run returns when all clients have stopped. Requests in progress at the end of the duration
// are completed and counted; those in progress when ctx ends are not.
func (l load) run(ctx context.Context) *measurement {
	var clients sync.WaitGroup
	parts := make([]*measurement, l.clients)
	progress := &loadProgress{start: time.Now()}
	for i := range parts {
		part := newMeasurement()
		parts[i] = part
		clients.Go(func() { l.runClient(ctx, progress, part) })
	}
	clients.Wait()

	whole := newMeasurement()
	whole.elapsed = time.Since(progress.start)
	for _, part := range parts {
		whole.merge(part)
	}
	return whole
}

// loadProgress is what the clients of a load share.
type loadProgress struct {
	start       time.Time
	requests    atomic.Int64 // numbers the requests
	respondedAt atomic.Int64 // the time of the latest response, relative to start
}

// runClient sends one request after another, and records them in m. It checks the duration last, so
// that even a short run measures a request from each client.
func (l load) runClient(ctx context.Context, progress *loadProgress, m *measurement) {
	for ctx.Err() == nil {
		n := int(progress.requests.Add(1)) - 1
		if l.count > 0 && n >= l.count {
			return
		}

		sent := time.Now()
		err := l.request(ctx, n)
		if ctx.Err() == nil {
			m.add(time.Since(sent), err)
		}

		// Give up if the cluster has responded to none of the clients for maxSilence.
		elapsed := time.Since(progress.start)
		if isUnavailable(err) {
			silentFor := elapsed - time.Duration(progress.respondedAt.Load())
			if l.maxSilence > 0 && silentFor >= l.maxSilence {
				m.unavailable = err
				return
			}
		} else {
			progress.respondedAt.Store(int64(elapsed))
		}

		if l.duration != 0 && time.Since(progress.start) >= l.duration {
			return
		}
	}
}

// measurement is the result of a load.
type measurement struct {
	elapsed     time.Duration
	latencies   *hdrhistogram.Histogram // of successful requests, in microseconds
	slowest     time.Duration           // the exact maximum; the histogram rounds up
	errors      map[string]int          // number of failed requests, by reason
	firstError  error
	unavailable error // the last error, if the cluster stopped responding
}

// Each client has its own histogram. This range and precision (1%) keep it near 32 KiB.
const (
	maxLatency    = 24 * time.Hour
	latencyDigits = 2
)

func newMeasurement() *measurement {
	return &measurement{
		latencies: hdrhistogram.New(1, maxLatency.Microseconds(), latencyDigits),
		errors:    map[string]int{},
	}
}

// add records one request: its latency if it succeeded, and otherwise its error.
func (m *measurement) add(took time.Duration, err error) {
	if err == nil {
		_ = m.latencies.RecordValue(min(took, maxLatency).Microseconds()) // always in range
		m.slowest = max(m.slowest, took)
		return
	}
	reason := failureOf(err, "").Reason // the error's code, such as UNAVAILABLE
	m.errors[reason]++
	if m.firstError == nil {
		m.firstError = err
	}
}

func (m *measurement) merge(other *measurement) {
	m.latencies.Merge(other.latencies)
	m.slowest = max(m.slowest, other.slowest)
	for reason, n := range other.errors {
		m.errors[reason] += n
	}
	if m.firstError == nil {
		m.firstError = other.firstError
	}
	if m.unavailable == nil {
		m.unavailable = other.unavailable
	}
}
