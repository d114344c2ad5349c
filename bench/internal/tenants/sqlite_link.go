package tenants

import (
	"bufio"
	"context"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasenode/leasenode/internal/base/wakeup"
)

const (
	bytesPerMB = 1_000_000

	s3Delay = 20 * time.Millisecond
	// These limit each direction, in MB/s.
	connectionRate, totalRate = 50, 200
	// burst is how much unused time a transfer may make up for, so that sleeping late does not lower the rate.
	burst = 20 * time.Millisecond
	// quietTime is more than a proxy needs between two requests of one background task.
	quietTime = 50 * time.Millisecond

	// manifest is the only object that the benchmark knows by name. Each proxy reads it periodically.
	manifest = "/leasenode.json"
)

// s3Link is a reverse proxy that makes a local S3 server resemble a remote one, and records its traffic. It is safe
// for concurrent use.
type s3Link struct {
	*httptest.Server
	target    *url.URL
	transport *http.Transport

	delay    atomic.Int64 // a time.Duration, which is added to each request
	up, down pace
	// requests and active do not include manifestReads.
	requests, active, manifestReads atomic.Int64

	mu    sync.Mutex
	calls []call // ordered by their end
}

// call is a request to the store. It ends when the head of its response arrives.
type call struct {
	began, ended  time.Time
	readsManifest bool
}

func startS3Link(serverURL string) (*s3Link, error) {
	target, err := url.Parse(serverURL)
	if err != nil {
		return nil, err
	}
	l := &s3Link{
		target:    target,
		transport: &http.Transport{MaxIdleConnsPerHost: 128, DisableCompression: true},
		up:        pace{rate: totalRate},
		down:      pace{rate: totalRate},
	}
	l.setDelay(s3Delay)
	l.Server = httptest.NewServer(l)
	return l, nil
}

func (l *s3Link) setDelay(delay time.Duration) { l.delay.Store(int64(delay)) }

func (l *s3Link) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	began := time.Now()
	readsManifest := r.Method == http.MethodGet && strings.HasSuffix(r.URL.Path, manifest)
	if readsManifest {
		l.manifestReads.Add(1)
	} else {
		l.requests.Add(1)
		l.active.Add(1)
		defer l.active.Add(-1)
	}
	time.Sleep(time.Duration(l.delay.Load()))

	out := r.Clone(r.Context()) // keeps the Host header, which is signed
	out.URL.Scheme, out.URL.Host = l.target.Scheme, l.target.Host
	if r.ContentLength != 0 {
		out.Body = io.NopCloser(bufio.NewReaderSize(l.up.limit(r.Body), bufferFor(r.ContentLength)))
	}
	response, err := l.transport.RoundTrip(out)
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadGateway)
		return
	}
	defer func() { _ = response.Body.Close() }()
	l.mu.Lock()
	l.calls = append(l.calls, call{began: began, ended: time.Now(), readsManifest: readsManifest})
	l.mu.Unlock()
	l.respond(w, response)
}

func (l *s3Link) respond(w http.ResponseWriter, response *http.Response) {
	maps.Copy(w.Header(), response.Header)
	w.WriteHeader(response.StatusCode)
	buffer := make([]byte, bufferFor(response.ContentLength))
	// The struct hides the writer's ReadFrom, which would use a small buffer of its own.
	if _, err := io.CopyBuffer(struct{ io.Writer }{w}, l.down.limit(response.Body), buffer); err != nil {
		panic(http.ErrAbortHandler) // so that a partial response does not end cleanly
	}
}

// bufferFor returns the size of the buffer for a body. A large one saves system calls and sleeps, and so leaves more
// CPU time to the proxies.
func bufferFor(contentLength int64) int { return int(min(max(contentLength, 4<<10), 512<<10)) }

// awaitQuiet returns when there has been no request for quietTime.
func (l *s3Link) awaitQuiet(ctx context.Context) {
	for ctx.Err() == nil {
		requests, active := l.requests.Load(), l.active.Load()
		wakeup.Sleep(ctx, quietTime)
		if active == 0 && l.requests.Load() == requests {
			return
		}
	}
}

// callsDuring returns the requests that both begin and end while f runs, ordered by their end.
//
// It leaves out background work: it lets earlier work finish first, and f has not waited for a request that is
// still in progress when it returns.
func (l *s3Link) callsDuring(ctx context.Context, f func() error) ([]call, error) {
	l.awaitQuiet(ctx)
	began := time.Now()
	err := f()
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(l.calls), func(c call) bool { return c.began.Before(began) }), err
}

// requestsAmong counts the calls that do not read the manifest.
func requestsAmong(calls []call) (count int) {
	for _, c := range calls {
		if !c.readsManifest {
			count++
		}
	}
	return count
}

// roundTrips returns the length of the longest sequence in which each call began after the previous one had ended.
// calls must be ordered by their end.
//
// A periodic read of the manifest overlaps other calls, so it adds nothing. One that holds up a response counts.
func roundTrips(calls []call) (count int) {
	var end time.Time
	for _, c := range calls {
		if !c.began.Before(end) {
			count, end = count+1, c.ended
		}
	}
	return count
}

// traffic is the size of the bodies of requests (up) and of responses (down), in MB.
type traffic struct{ up, down float64 }

// trafficOf returns the traffic of f, including the background work that follows it.
func (l *s3Link) trafficOf(ctx context.Context, f func() error) (traffic, error) {
	l.awaitQuiet(ctx)
	up, down := l.up.bytes.Load(), l.down.bytes.Load()
	err := f()
	l.awaitQuiet(ctx)
	return traffic{
		up:   float64(l.up.bytes.Load()-up) / bytesPerMB,
		down: float64(l.down.bytes.Load()-down) / bytesPerMB,
	}, err
}

// pace is a channel of limited bandwidth.
type pace struct {
	rate  float64      // in MB/s
	bytes atomic.Int64 // carried so far

	mu     sync.Mutex
	freeAt time.Time // when all reserved bytes have passed
}

// reserve returns how long it takes until n more bytes have passed.
func (p *pace) reserve(n int) time.Duration {
	p.bytes.Add(int64(n))
	p.mu.Lock()
	defer p.mu.Unlock()
	if earliest := time.Now().Add(-burst); p.freeAt.Before(earliest) {
		p.freeAt = earliest
	}
	p.freeAt = p.freeAt.Add(time.Duration(float64(n) / bytesPerMB / p.rate * float64(time.Second)))
	return time.Until(p.freeAt)
}

// limit returns a reader that shares p's bandwidth, and does not exceed connectionRate.
func (p *pace) limit(body io.Reader) io.Reader {
	return &pacedReader{body: body, own: pace{rate: connectionRate}, shared: p}
}

type pacedReader struct {
	body   io.Reader
	own    pace
	shared *pace
}

func (r *pacedReader) Read(p []byte) (int, error) {
	n, err := r.body.Read(p)
	time.Sleep(max(r.own.reserve(n), r.shared.reserve(n)))
	return n, err
}
