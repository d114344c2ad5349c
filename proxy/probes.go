package proxy

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"sync"
	"time"

	"github.com/leasenode/leasenode/holder/ondemand"
	"github.com/leasenode/leasenode/proxy/internal/health"
)

// A probe is "OPTIONS *", signed like a forwarded request. It shows that an address leads to the intended peer, and
// fetches that peer's [health.Report], which a replica without the cluster has no other way to get.

const maxReportBytes = 4 << 10

var errWrongPeer = errors.New("something other than that replica has responded; check --advertise")

func isProbe(r *http.Request) bool { return r.Method == http.MethodOptions && r.RequestURI == "*" }

// serveProbe responds without a body unless a peer is asking.
func (p *proxy) serveProbe(req *request) error {
	if _, signed := p.current.Load().verify(req.in); signed {
		req.refundReads() // so that the next probe goes ahead of a flood
		_, _ = io.WriteString(req, p.health.current.Load().report)
	}
	return nil
}

// probe is called by the replica, once a second for each peer.
func (p *proxy) probe(ctx context.Context, to ondemand.Peer) error {
	p.health.probes.update(to.Owner, func(r *probeResult) {
		if r.err == nil {
			r.sentAt = p.now()
		}
		r.pending = true
	})
	report, err := p.fetchReport(ctx, to)
	p.health.probes.update(to.Owner, func(r *probeResult) {
		r.pending = false
		r.err = err
		if err == nil {
			r.report = report
		}
	})
	return err
}

func (p *proxy) fetchReport(ctx context.Context, from ondemand.Peer) (report health.Report, err error) {
	target, err := p.parseAddress(from.Address)
	if err != nil {
		return report, err
	}
	target.Opaque = "*"
	header := http.Header{forwardedHeader: {sign("", from.Owner)}}
	response, err := p.probes.Send(ctx, &http.Request{Method: http.MethodOptions, URL: target, Header: header})
	if err != nil {
		return report, err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(io.LimitReader(response.Body, maxReportBytes))
	if err != nil {
		return report, err
	}
	if err := json.Unmarshal(body, &report); err != nil || report.Serial == 0 {
		return report, errWrongPeer
	}
	return report, nil
}

// probeResult is what the probes of one peer have found.
type probeResult struct {
	report  health.Report
	err     error // of the latest that has ended
	pending bool
	sentAt  time.Duration // of the first since a success
}

// fault returns why the peer is unreachable, or nil.
func (r probeResult) fault(now time.Duration) error {
	if r.err == nil && r.pending && now-r.sentAt >= health.Overdue {
		return errOverdue
	}
	return r.err
}

// probeResults has a result for each peer. It is safe for concurrent use.
type probeResults struct {
	mu      sync.Mutex
	byOwner map[string]probeResult
}

func (rs *probeResults) update(owner string, change func(*probeResult)) {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	r := rs.byOwner[owner]
	change(&r)
	rs.byOwner[owner] = r
}

// unreachableFor returns how long the probes of owner have been failing, or 0.
func (rs *probeResults) unreachableFor(owner string, now time.Duration) (d time.Duration, isPeer bool) {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	r, isPeer := rs.byOwner[owner]
	if r.fault(now) == nil {
		return 0, isPeer
	}
	return now - r.sentAt, isPeer
}

// describe returns each member with its latest report, and why one of them is unreachable. It forgets former members.
func (rs *probeResults) describe(members []ondemand.Peer, now time.Duration) (peers []health.Peer, cause error) {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	current := make(map[string]probeResult, len(members))
	for _, m := range members {
		r := rs.byOwner[m.Owner]
		current[m.Owner] = r
		peer := health.Peer{Name: m.Name, Reachable: r.fault(now) == nil}
		if err := json.Unmarshal([]byte(m.Status), &peer.Report); err != nil || r.report.Serial > peer.Serial {
			peer.Report = r.report
		}
		if !peer.Reachable {
			cause = fmt.Errorf("probe %s: %w", m.Address, r.fault(now))
		}
		peers = append(peers, peer)
	}
	rs.byOwner = current
	return peers, cause
}
