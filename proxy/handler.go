package proxy

import (
	"net/http"
)

// ServeHTTP handles every request, whether it comes from a client or from another proxy.
func (p *proxy) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	// req wraps w, and tracks the request, so that the proxy can time out a slow client.
	req, r := p.requests.add(w, r)
	defer p.requests.remove(req)
	// Find out whether another proxy has forwarded the request. It would have signed it with the owner name that this
	// replica uses in its leases.
	ownerName := p.current.Load().replica.Holder().Owner()
	req.identify(r, ownerName)
	if !req.forwarded() {
		p.metrics.requests.Inc()
	}
	shuttingDown := p.serving.Err() != nil
	if shuttingDown && !isWebSocket(r) && !req.forwarded() {
		w.Header().Set("Connection", "close") // so that the client's next request goes through its load balancer
	}

	// net/http may still read and write after the handler returns. limitRemainder() sets a deadline for that.
	defer p.limitRemainder(req, r)
	// An HTTP/1.0 client can take an ordinary close for the end of the response, and so accept a truncated one. Until
	// the response is complete, SO_LINGER therefore makes a close of such a connection send a TCP reset.
	setLinger(r, resetOnClose)
	if isGRPC(r.Header) && r.ProtoMajor == 2 {
		p.routeGRPC(req, r)
	} else {
		p.route(req, r)
	}
	req.responseComplete = true // not reached if the response is aborted, which is done by a panic
	setLinger(r, deliverOnClose)
}

// route finds the key of a request, and sends the request to the key's owner, which may be this
// replica.
func (p *proxy) route(w http.ResponseWriter, r *http.Request) {
	req := requestOf(w)
	inst := p.current.Load() // the state that belongs to the application's current process
	key, err := p.rules.Find(r)
	if err == nil {
		req.key = key
		err = p.quarantine.check(key) // fails for a key that may have crashed the application recently
	}
	switch {
	case key == "" && req.forwarded(): // the other proxy has found a key where this one finds none
		p.respond(w, r, errOtherKeys)
	case err != nil:
		p.respond(w, r, err)
	case req.requestsAhead >= p.limits.Requests: // too many were in progress when this request arrived
		p.respond(w, r, errTooManyRequests)
	case key != "":
		leaseKey := func(*http.Request) string { return p.Service + "/" + key }
		inst.router.Handler(leaseKey, inst.handler).ServeHTTP(w, r)
	default: // the request is for no tenant, so the local application serves it
		p.passKeyless(w, r, inst)
	}
}
