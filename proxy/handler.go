package proxy

import (
	"net/http"
)

// ServeHTTP handles every request, whether it comes from a client or from another proxy.
func (p *proxy) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	// Track the request, and find out whether another proxy has forwarded it. Proxies sign such requests with this
	// replica's owner name.
	req, r := p.requests.add(w, r)
	defer p.requests.remove(req)
	req.identify(r, p.current.Load().replica.Holder().Owner())
	if !req.forwarded() {
		p.metrics.requests.Inc()
	}
	shuttingDown := p.serving.Err() != nil
	if shuttingDown && !isWebSocket(r) && !req.forwarded() {
		w.Header().Set("Connection", "close") // so that the client's next request goes through its load balancer
	}

	// net/http may still read and write after the handler returns. limitRemainder() sets a deadline for that.
	defer p.limitRemainder(req, r)
	// An HTTP/1.0 client can take an ordinary close for the end of the response. So until the response is complete,
	// closing its connection must send a reset.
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
	inst := p.current.Load()
	key, err := p.rules.Find(r)
	if err == nil {
		req.key = key
		err = p.quarantine.check(key)
	}
	switch {
	case key == "" && req.forwarded(): // the other proxy has found a key where this one finds none
		p.respond(w, r, errOtherKeys)
	case err != nil:
		p.respond(w, r, err)
	case req.requestsAhead >= p.limits.Requests:
		p.respond(w, r, errTooManyRequests)
	case key != "":
		leaseKey := func(*http.Request) string { return p.Service + "/" + key }
		inst.router.Handler(leaseKey, inst.handler).ServeHTTP(w, r)
	default:
		p.passKeyless(w, r, inst)
	}
}
