package proxy

import (
	"context"
	"errors"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/golang-lru/v2/simplelru"

	"github.com/leasenode/leasenode/proxy/internal/app"
	"github.com/leasenode/leasenode/proxy/internal/core"
	"github.com/leasenode/leasenode/proxy/internal/pace"
)

// A request needs two things. One is a place, which stands for the memory and the outgoing connection that it holds
// until it ends. The other is CPU time, for which it waits in a queue. Both are shared between accounts, and a request
// that cannot have them is shed. docs/internals/overload.md lists what limits each resource.

const (
	// maxQueueTime is how long a request waits for CPU time. The wait absorbs bursts, and keeps a client that ignores
	// Retry-After from using the CPU for rejections.
	maxQueueTime = time.Second
	// forwardCost is the CPU time to forward a request.
	// A request costs more to forward than to read. So a backlog forms where its key is known, and not in a connection
	// that it shares with other keys.
	forwardCost pace.Cost = 8
	// startCost is for starting a key, which takes milliseconds with a database. It allows one for each processor in
	// a round.
	startCost pace.Cost = 64

	// requestBytes estimates the stacks and buffers of a request in progress, and fieldBytes the overhead of a header.
	requestBytes = 96 << 10
	fieldBytes   = 64
	// maxAccounts is how many keys are remembered. Each takes under 500 bytes.
	maxAccounts = 1 << 15
)

var (
	errTooManyRequests = errors.New("the key, the connection or the replica has too many requests in progress")
	errOverloaded      = errors.New("the replica is overloaded")
)

// account is what the requests of one key are using.
type account struct {
	places              core.Share // guarded by admission.mu
	spools              core.Share // guarded by spoolSpace.mu
	requests, responses pace.Flow
	accepted            atomic.Bool // see acceptsKey
}

// admission shares the proxy's resources between its clients. It is safe for concurrent use.
type admission struct {
	window int64 // see streamWindow

	pacer                                       *pace.Pacer
	accepts, reads, requests, starts, responses *pace.Queue

	// A client can invent any number of keys, so the first request for each counts toward one account, newKeys. So do a
	// key's places, until it is accepted. Requests that the proxy rejects anyway count toward invalid.
	newKeys, invalid account
	starting         pace.Flow

	mu       sync.Mutex
	places   core.Places
	accounts *simplelru.LRU[string, *account] // by key, which is "" for requests without one
}

func newAdmission(places core.Places, processors int, window int64) *admission {
	pacer := pace.New(processors)
	accounts, _ := simplelru.NewLRU[string, *account](maxAccounts, nil) // fails only for a size below 1
	return &admission{
		window:    window,
		pacer:     pacer,
		accepts:   pacer.NewQueue(0),
		reads:     pacer.NewQueue(0),
		requests:  pacer.NewQueue(maxQueueTime),
		starts:    pacer.NewQueue(0),
		responses: pacer.NewQueue(0),
		places:    places,
		accounts:  accounts,
	}
}

// scheduler is the part of [pace.Runtime] that a simulation replaces.
type scheduler interface {
	CatchUp() (size float64)
	Close() error
}

// paceLoop serves the queues until ctx ends, and then closes s.
func (a *admission) paceLoop(ctx context.Context, s scheduler) {
	defer s.Close()
	a.pacer.Run(ctx, s.CatchUp)
}

// enter gives req a place, and waits for its turn. The caller must call leave, even after an error.
func (a *admission) enter(req *request) error {
	own, known := a.accountOf(req.key)
	req.pacing = pacing{a.responses, &own.responses}
	req.account = own
	place := core.Place{Key: &own.places}
	flow, cost := &own.requests, forwardCost
	if !known {
		flow, cost = &a.newKeys.requests, startCost
	}
	if !own.accepted.Load() {
		place.Group = &a.newKeys.places
	}
	if err := a.enterAs(req, place, flow, cost); err != nil {
		return err
	}
	req.refundReads() // its key has paid
	return nil
}

// delayInvalid is enter for a request that fails in any case. Otherwise a flood of those would never wait.
func (a *admission) delayInvalid(req *request) {
	_ = a.enterAs(req, core.Place{Key: &a.invalid.places}, &a.invalid.requests, forwardCost)
}

func (a *admission) accountOf(key string) (_ *account, known bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	found, known := a.accounts.Get(key)
	if !known {
		found = new(account)
		a.accounts.Add(strings.Clone(key), found) // key may be part of a large request
	}
	return found, known
}

func (a *admission) enterAs(req *request, place core.Place, flow *pace.Flow, cost pace.Cost) error {
	place.Connection = &req.conn.places
	place.Bytes = requestBytes + int64(req.headerBytes) + a.uploadWindow(req)
	if app.IsGRPC(req.in.Header) {
		place.Bytes += a.window // for the response
	}
	if !req.isStreamed() {
		place.Bytes += req.in.ContentLength
	} else if req.lacksLength() {
		place.Bytes += maxBufferedBytes
	}
	a.mu.Lock()
	taken := a.places.Take(place)
	a.mu.Unlock()
	if !taken {
		return errTooManyRequests
	}
	req.place = place

	inTime := a.requests.Wait(flow, cost*req.parseCost())
	if !inTime {
		return errOverloaded
	}
	return req.in.Context().Err()
}

// awaitStart waits for the CPU time to start a key. Pacing requests is not enough: peers assign keys too, and the
// cluster grants leases in bursts.
func (a *admission) awaitStart() { a.starts.Wait(&a.starting, startCost) }

// shrink frees a part of the place of req, if it still has one.
func (a *admission) shrink(req *request, bytes int64) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if req.place != (core.Place{}) {
		a.places.Shrink(&req.place, bytes)
	}
}

// leave frees the place of req, if it has one.
func (a *admission) leave(req *request) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if req.place != (core.Place{}) {
		a.places.Release(req.place)
		req.place = core.Place{}
	}
}

// parseCost is the CPU time to find the key of req. It is 1 for an ordinary header.
func (req *request) parseCost() pace.Cost { return pace.Cost(1 + req.headerBytes/(2<<10)) }

// refundReads keeps req from counting against the CPU time of its connection.
func (req *request) refundReads() { req.conn.paced.Refund(forwardCost * req.parseCost()) }

// headerBytes estimates the memory for the header of r, which in HTTP/2 can far exceed what the client has sent.
func headerBytes(r *http.Request) int {
	bytes := len(r.Method) + len(r.Host) + len(r.RequestURI)
	for name, values := range r.Header {
		for _, value := range values {
			bytes += fieldBytes + len(name) + len(value)
		}
	}
	return bytes
}

// pacing delays the further work of an admitted request, which is never shed.
type pacing struct {
	queue *pace.Queue
	flow  *pace.Flow
}

// awaitCopy waits for the CPU time to pass on that much of a response. Nothing parses it, so its size matters little.
func (p pacing) awaitCopy(bytes int) {
	if bytes > 0 {
		p.queue.Wait(p.flow, pace.Cost(2+bytes/(8<<10)))
	}
}

// awaitRetry waits for the CPU time to forward the request again.
func (p pacing) awaitRetry() { p.queue.Wait(p.flow, forwardCost) }
