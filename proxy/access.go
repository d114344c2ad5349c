package proxy

import (
	"cmp"
	"fmt"
	"log/slog"
	"net/http"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/proxy/internal/app"
)

// The proxy that a client has asked writes the request's only line in the access log. If it forwards the request, it
// asks the owner to report where the time went.

// timingHeader asks for that report in a forwarded request, and has it in the response. Neither the application nor the
// client sees it.
const timingHeader = "Leasenode-Timing"

// maxLoggedMethodBytes limits the only field that a client can choose freely.
const maxLoggedMethodBytes = 32

// clientLeft is the reason of a request whose client has not waited for the response.
const clientLeft = "client_left"

// statusClientLeft replaces the status of the error that such a client has never got, as in nginx.
const statusClientLeft = 499

// access is what the access log says about a request.
type access struct {
	began     time.Duration
	epoch     uint64 // 0 until the request has reached its key's owner
	status    int    // 0 until the response begins
	reason    string // of a [failure]
	owner     string // the host:port to which it was forwarded, if that may have executed it
	ownerWait time.Duration
	isStream  bool // see [isMostlyIdle]
	reports   bool // a peer has asked for the timingHeader

	// A response can be read and written by other goroutines than its handler.
	application, store stopwatch
	bytes              atomic.Int64 // of the body, or what a WebSocket has sent to the client
}

// stopwatch adds up waits. It is safe for concurrent use.
type stopwatch struct{ total atomic.Int64 }

func (s *stopwatch) add(d time.Duration)    { s.total.Add(int64(d)) }
func (s *stopwatch) elapsed() time.Duration { return time.Duration(s.total.Load()) }

// report sets the timingHeader of the response, if a peer has asked for it.
func (a *access) report(h http.Header) {
	if a.reports {
		h[timingHeader] = []string{fmt.Sprintf("%d %d %d %s", a.epoch, a.application.elapsed(), a.store.elapsed(), a.reason)}
	}
}

// takeReport removes the timingHeader from the owner's response, which has taken waited. If there is no response or no
// report, all that time counts as the application's.
func (a *access) takeReport(response *http.Response, waited time.Duration) {
	var report []string
	if response != nil {
		a.isStream = isMostlyIdle(response)
		report = response.Header[timingHeader]
		delete(response.Header, timingHeader)
	}
	application, store := waited, time.Duration(0)
	if len(report) > 0 {
		_, _ = fmt.Sscan(report[0], &a.epoch, &application, &store, &a.reason) // the last is optional
	}
	a.application.add(application)
	a.store.add(store)
}

// addRead counts a wait for the body of the response as the application's time, unless that is a stream.
func (a *access) addRead(waited time.Duration) {
	if !a.isStream {
		a.application.add(waited)
	}
}

// isMostlyIdle reports whether response may be a stream, whose pauses say nothing about the speed of the application. A
// gRPC server normally sends its header with the first message.
func isMostlyIdle(response *http.Response) bool {
	return response.StatusCode == http.StatusSwitchingProtocols || isEventStream(response.Header) || app.IsGRPC(response.Header)
}

// logAccess writes the line of a client's request that has ended. It omits the path, the query and the headers, because
// any of them can have a secret.
func (p *proxy) logAccess(req *request) {
	a := &req.access
	duration := p.now() - a.began
	if duration < p.AccessLogMinimum {
		return
	}
	status, bytes := a.status, a.bytes.Load()
	if a.reason == clientLeft && status >= http.StatusBadRequest {
		status, bytes = statusClientLeft, 0
	}
	fields := make([]slog.Attr, 0, 10)
	if req.key != "" {
		fields = append(fields, slog.String("key", p.leaseKey(req.key)))
	}
	if a.epoch != 0 {
		fields = append(fields, slog.Uint64("epoch", a.epoch))
	}
	fields = append(fields,
		slog.String("method", req.in.Method[:min(len(req.in.Method), maxLoggedMethodBytes)]),
		slog.Int("status", status),
		slog.Int64("bytes", bytes),
		milliseconds("total_ms", duration),
		milliseconds("owner_ms", a.ownerWait),
		milliseconds("application_ms", a.application.elapsed()),
		milliseconds("store_ms", a.store.elapsed()))
	if a.owner != "" {
		fields = append(fields, slog.String("forwarded_to", a.owner))
	}
	h := req.Header()
	if code, err := strconv.Atoi(cmp.Or(h.Get("Grpc-Status"), h.Get(http.TrailerPrefix+"Grpc-Status"))); err == nil {
		fields = append(fields, slog.Int("grpc_status", code))
	}
	if a.reason != "" {
		fields = append(fields, slog.String("reason", a.reason))
	}
	if !req.complete || req.timedOut.Load() {
		fields = append(fields, slog.Bool("cut", true))
	}
	p.AccessLog(fields)
}

// logAlarm writes the line of a call for an alarm. status is 0 if it has no complete response.
func (c *Config) logAlarm(l *holder.Lease, status int, duration time.Duration) {
	if c.AccessLog == nil || duration < c.AccessLogMinimum {
		return
	}
	fields := []slog.Attr{
		slog.String("key", l.Key()), slog.Uint64("epoch", l.Epoch()), slog.String("event", "alarm"), slog.Int("status", status),
		milliseconds("total_ms", duration), milliseconds("application_ms", duration),
	}
	if status == 0 {
		fields = append(fields, slog.Bool("cut", true))
	}
	c.AccessLog(fields)
}

// milliseconds rounds d to a tenth of a millisecond.
func milliseconds(name string, d time.Duration) slog.Attr {
	return slog.Float64(name, float64(d.Round(100*time.Microsecond))/float64(time.Millisecond))
}
