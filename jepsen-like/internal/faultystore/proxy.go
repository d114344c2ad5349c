// Package faultystore gives a replica its own path to a shared store, and injects faults there:
// a [Proxy] for an S3 server, and a [Mount] for a directory.
//
// The faults are those of a network in front of a correct store. They never corrupt an object, and
// never report success for a request that the store has not applied.
package faultystore

import (
	"bytes"
	"context"
	"io"
	"maps"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"net/url"
	"sync"
	"time"
)

// Fault is what happens to one request.
type Fault int

// The faults.
const (
	None           Fault = iota
	Delay                // the request is delayed, and so is its response
	Reject               // the client gets a 503, and the store nothing
	FailAfterApply       // the store applies the request, and the client gets a 500
	CutAfterApply        // the store applies the request, and the connection closes before the response is complete
	ApplyAfterFail       // the client gets a 500, and the store applies the request at [Proxy.Heal]
	HoldWrite            // a request other than GET and HEAD waits for [Proxy.Heal]
	Hold                 // any request waits for [Proxy.Heal]
)

const (
	// maxDelay is far more than a replica needs to respond, so that a kill finds uploads in flight.
	maxDelay = 500 * time.Millisecond
	// storeTimeout limits the wait for the real store, and with it that of [Proxy.Heal].
	storeTimeout = 30 * time.Second
)

// Proxy is an HTTP proxy for an S3 server. A request that it has received reaches the store even
// if its client has left. It is safe for concurrent use.
type Proxy struct {
	store     *url.URL
	server    *httptest.Server
	transport http.Transport

	mu           sync.Mutex
	random       *rand.Rand
	activeOutage *outage // nil while the proxy is healthy
}

// outage lasts from [Proxy.Inject] to [Proxy.Heal].
type outage struct {
	faults   []Fault
	affected int            // the number of requests that got a fault
	inFlight sync.WaitGroup // those of them that are unfinished; Heal waits for them
	healed   chan struct{}  // closed by Heal
}

// NewProxy starts a healthy proxy. The caller must call [Proxy.Close].
func NewProxy(store *url.URL, seed uint64) *Proxy {
	p := &Proxy{
		store:     store,
		transport: http.Transport{DisableCompression: true, MaxIdleConnsPerHost: 32},
		random:    rand.New(rand.NewPCG(seed, 0)),
	}
	p.server = httptest.NewServer(http.HandlerFunc(p.serve))
	return p
}

// URL returns the endpoint for the replica.
func (p *Proxy) URL() string { return p.server.URL }

// Inject gives each request a random one of faults, until [Proxy.Heal]. The proxy must be healthy.
func (p *Proxy) Inject(faults ...Fault) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.activeOutage = &outage{faults: faults, healed: make(chan struct{})}
}

// Affected returns how many requests have had a fault since [Proxy.Inject], or 0 after [Proxy.Heal].
func (p *Proxy) Affected() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.activeOutage == nil {
		return 0
	}
	return p.activeOutage.affected
}

// Heal ends the faults, and returns when the store has responded to the requests that were waiting.
func (p *Proxy) Heal() {
	p.mu.Lock()
	ended := p.activeOutage
	p.activeOutage = nil
	p.mu.Unlock()
	if ended != nil {
		close(ended.healed)
		ended.inFlight.Wait()
	}
}

// Close stops the proxy, and waits for its requests.
func (p *Proxy) Close() {
	p.Heal()
	p.server.Close()
	p.transport.CloseIdleConnections()
}

// drawFault chooses the fault of a request. Unless that is None, it adds the request to the outage's inFlight, and
// the caller must call Done.
func (p *Proxy) drawFault(method string) (Fault, *outage) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.activeOutage == nil {
		return None, nil
	}
	fault := p.activeOutage.faults[p.random.IntN(len(p.activeOutage.faults))]
	isRead := method == http.MethodGet || method == http.MethodHead
	if fault == None || (fault == HoldWrite && isRead) {
		return None, nil
	}
	p.activeOutage.affected++
	p.activeOutage.inFlight.Add(1)
	return fault, p.activeOutage
}

func (p *Proxy) sleepRandomly() {
	p.mu.Lock()
	d := time.Duration(p.random.Int64N(int64(maxDelay)))
	p.mu.Unlock()
	time.Sleep(d)
}

// response is the store's response. It is buffered in full, so that a paused client cannot block the store.
type response struct {
	status int
	header http.Header
	body   []byte
	cut    bool // the connection closes in the middle of the body
}

// serve handles one request of the replica. A panic with [http.ErrAbortHandler] is how a handler makes
// net/http close the connection.
func (p *Proxy) serve(w http.ResponseWriter, r *http.Request) {
	body, err := io.ReadAll(r.Body)
	if err != nil {
		panic(http.ErrAbortHandler)
	}

	// The copy has its own context and body, so that it can outlive the client. It keeps the original Host
	// header, which is part of the S3 signature.
	request := r.Clone(context.Background())
	request.RequestURI = ""
	request.URL.Scheme = p.store.Scheme
	request.URL.Host = p.store.Host
	request.Body = http.NoBody
	if len(body) > 0 {
		request.Body = io.NopCloser(bytes.NewReader(body))
	}

	result := p.forwardWithFault(request)
	maps.Copy(w.Header(), result.header)
	w.WriteHeader(result.status)
	if !result.cut {
		_, _ = w.Write(result.body)
		return
	}

	// Send half of the body, and close the connection. Without a body, send nothing, because the header alone
	// would be a complete response.
	if len(result.body) > 0 {
		_, _ = w.Write(result.body[:len(result.body)/2])
		_ = http.NewResponseController(w).Flush()
	}
	panic(http.ErrAbortHandler)
}

// forwardWithFault applies a fault to a request, and returns what its client gets.
func (p *Proxy) forwardWithFault(r *http.Request) response {
	fault, outage := p.drawFault(r.Method)
	if fault != None {
		defer outage.inFlight.Done()
	}
	switch fault {
	case Delay:
		p.sleepRandomly()
		result := p.forward(r)
		p.sleepRandomly()
		return result
	case Reject:
		return response{status: http.StatusServiceUnavailable}
	case FailAfterApply:
		p.forward(r)
		return response{status: http.StatusInternalServerError}
	case CutAfterApply:
		result := p.forward(r)
		result.cut = true
		return result
	case ApplyAfterFail:
		outage.inFlight.Go(func() {
			<-outage.healed
			p.forward(r)
		})
		return response{status: http.StatusInternalServerError}
	case HoldWrite, Hold:
		<-outage.healed
	}
	return p.forward(r)
}

// forward returns the store's response, or a 502.
func (p *Proxy) forward(r *http.Request) response {
	ctx, cancel := context.WithTimeout(r.Context(), storeTimeout)
	defer cancel()
	result, err := p.transport.RoundTrip(r.WithContext(ctx))
	if err != nil {
		return response{status: http.StatusBadGateway, body: []byte(err.Error())}
	}
	defer result.Body.Close()
	body, err := io.ReadAll(result.Body)
	if err != nil {
		return response{status: http.StatusBadGateway, body: []byte(err.Error())}
	}
	return response{status: result.StatusCode, header: result.Header, body: body}
}
