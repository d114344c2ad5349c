package proxy

import (
	"context"
	"errors"
	"net/http"

	"github.com/leasenode/leasenode/holder/ondemand"
	"github.com/leasenode/leasenode/internal/base/httponce"
)

// respondForApplication responds to a request that has failed between the proxy and its application.
func (p *proxy) respondForApplication(w http.ResponseWriter, r *http.Request, err error) {
	if errors.Is(err, httponce.ErrMaybeExecuted) || r.Header["Upgrade"] != nil { // an upgrade can fail after the response
		p.respond(w, r, http.StatusBadGateway, err)
		return
	}
	w.Header().Set("Retry-After", "1")
	p.respond(w, r, http.StatusServiceUnavailable, err)
}

// respond sends a response of the proxy's own.
func (p *proxy) respond(w http.ResponseWriter, r *http.Request, status int, err error) {
	if errors.Is(err, ondemand.ErrClosed) && p.serving.Err() == nil { // it was waiting in an instance that has been replaced
		w.Header().Del("Retry-After")
		p.route(w, r)
		return
	}
	if status >= http.StatusInternalServerError && !errors.Is(context.Cause(r.Context()), context.Canceled) {
		p.Log.Warn("cannot serve the request", "status", status, "error", err)
	}
	http.Error(w, http.StatusText(status), status)
}
