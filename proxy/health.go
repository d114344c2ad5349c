package proxy

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"

	"github.com/leasenode/leasenode/holder/ondemand"
	"github.com/leasenode/leasenode/proxy/internal/core"
)

var errHung = errors.New("the application has not responded to anything")

// tickLoop enforces the timeouts of the application and of the clients, until ctx ends. It also tells the core of
// the oldest request that a slow client blocks, because an application that waits for such a client is silent
// without having hung.
func (p *proxy) tickLoop(ctx context.Context) {
	ticker := time.NewTicker(core.TickInterval)
	defer ticker.Stop()
	for await(ctx, ticker.C) {
		var activity core.Activity
		activity.OldestBlocked = p.requests.tick(p.ClientTimeout)
		activity.Responded = p.app.vitals.takeResponded()
		p.updateState(func(c *core.Core) { c.Tick(p.now(), activity) })
	}
}

// updateState changes the proxy's state, and acts on the result: it tells the replica whether to take keys,
// and kills an application that has hung.
func (p *proxy) updateState(change func(*core.Core)) {
	p.state.update(func(c *core.Core) {
		change(c)
		inst := p.current.Load()
		if inst == nil { // no health check has passed yet
			return
		}
		inst.replica.SetMode(modeOf(*c))
		if c.Health() == core.Hung {
			err := fmt.Errorf("%w for %v (--hang-timeout)", errHung, p.HangTimeout)
			inst.end(err)
			p.app.kill(err)
		}
	})
}

// modeOf returns whether the replica takes new keys (normal), only keeps those that it has (cordoned),
// or moves them to other replicas (evacuating).
//
// An application that keeps failing its check is evacuated instead of killed. All replicas may fail
// together, as when their database is down, and killing them would not help. In that case no replica
// takes keys, so the keys stay where they are.
func modeOf(c core.Core) ondemand.Mode {
	switch {
	case c.Ready():
		return ondemand.ModeNormal
	case c.Health() == core.Failed:
		return ondemand.ModeEvacuating
	default:
		return ondemand.ModeCordoned
	}
}

// checkReadiness returns why load balancers should avoid this proxy, or nil. It disregards the cluster,
// whose outage would take all replicas out of service together.
func (p *proxy) checkReadiness() error {
	inst := p.current.Load()
	switch {
	case p.serving.Err() != nil:
		return errors.New("shutting down")
	case !p.listening.Load() || inst == nil || inst.alive.Err() != nil:
		return errors.New("the application is not serving")
	case !p.state.load().Ready():
		return errUnhealthy
	default:
		return nil
	}
}

func (p *proxy) serveReadiness(w http.ResponseWriter, _ *http.Request) {
	if err := p.checkReadiness(); err != nil {
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
		return
	}
	fmt.Fprintln(w, "ok")
}
