package proxy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/leasenode/leasenode/holder/ondemand"
	"github.com/leasenode/leasenode/proxy/internal/core"
)

// minCloseTime lets the router finish its short requests before stalled clients are disconnected.
const minCloseTime = 4 * ondemand.MaxAddressAge

// shutDown takes the proxy through its remaining phases. A step is skipped if the application has ended.
// The error says what was abandoned.
func (p *proxy) shutDown(in *instance) error {
	planned := !in.ended()
	p.enter(core.Leaving)
	if p.app.present.Err() == nil {
		p.Log.Info("stopping; serving until load balancers have noticed", "shutdown_delay", p.ShutdownDelay)
		await(p.app.present, time.After(p.ShutdownDelay))
	}

	p.enter(core.Draining)
	p.drain(in)

	p.enter(core.Cutting)
	unreleased := p.cut(in)
	unstopped := in.unstoppedKeys()

	p.enter(core.Exiting)
	exit := p.stopApplication()
	<-in.retired
	if !planned {
		p.closeServer(in, 0) // a quick restart matters more than the requests that are being forwarded
		return exit
	}
	p.closeServer(in, in.replica.DrainTimeLeft())

	abandoned := errors.Join(unstopped, in.lostKeys(), in.lostCommits(), cmp.Or(unreleased, in.releaseErr))
	if abandoned == nil {
		return exit
	}
	p.Log.Error("the shutdown has abandoned keys", "error", abandoned)
	return errors.Join(exit, fmt.Errorf("incomplete shutdown: %v", abandoned))
}

func (in *instance) unstoppedKeys() error {
	if keys := in.openKeys.Load(); keys > 0 && in.ended() {
		return fmt.Errorf("the application ended before %d keys were handed over", keys)
	}
	return nil
}

func (in *instance) lostKeys() error {
	if keys := in.fencedKeys.Load(); keys > 0 {
		return fmt.Errorf("%d keys lost their lease before the application had stopped them", keys)
	}
	return nil
}

func (in *instance) lostCommits() error {
	if in.discardedCommits.Load() {
		return errors.New("commits that no response had acknowledged could not be stored")
	}
	return nil
}

func (p *proxy) enter(phase core.Phase) {
	p.update(func(c *core.Core) { c.Enter(phase, p.now()) })
}

// drain returns when no request is left to wait for. The errors of the replica only repeat that of in.alive.
func (p *proxy) drain(in *instance) {
	if in.alive.Err() != nil {
		return
	}
	p.Log.Info("handing over the keys", "keys", in.openKeys.Load(), "drain_timeout", p.DrainTimeout)
	if state := p.state.load(); state.CutsLast() {
		_ = in.replica.HandOver(in.alive, func(t *tenant) bool { return state.MayBeSaving(t.cuts()) })
	} else {
		_ = in.replica.Drain(in.alive)
	}
	p.awaitKeyless(in)
}

// awaitKeyless gives the requests without a key the same time as the others.
func (p *proxy) awaitKeyless(in *instance) {
	ctx, cancel := context.WithTimeout(in.alive, in.replica.DrainTimeLeft())
	defer cancel()
	for p.keylessRequests.Load() > 0 && ctx.Err() == nil {
		await(ctx, time.After(retryInterval))
	}
}

// cut closes the application's remaining connections. It also releases the keys, unless they wait for its exit.
func (p *proxy) cut(in *instance) error {
	_ = in.replica.Cut(in.alive)
	if n := p.keylessRequests.Load(); n > 0 {
		p.Log.Warn("cutting requests without a key that did not finish in time", "requests", n)
	}
	p.cutKeyless()
	if p.state.load().CutsLast() {
		return nil
	}
	_ = in.replica.Drain(in.alive)
	if in.alive.Err() != nil {
		return nil
	}
	return in.replica.Holder().Shutdown(in.alive)
}

func (p *proxy) stopApplication() error {
	p.stopChecks()
	if p.Command != nil && p.app.present.Err() == nil {
		p.Log.Info("waiting for the application to exit")
	}
	return p.app.stop()
}

// closeServer lets the requests that are being forwarded run for forwardingTime.
func (p *proxy) closeServer(in *instance, forwardingTime time.Duration) {
	closing := time.AfterFunc(max(minCloseTime, forwardingTime+time.Second), func() { _ = p.server.Close() })
	defer closing.Stop()
	_ = in.router.Shutdown(context.Background(), p.server) // it would repeat in.releaseErr
}
