package faultynet

import (
	"syscall"
	"testing"

	"github.com/leasenode/leasenode/internal/test/porttest"
)

// Dials to the target can complete out of order. beginDial returns the callback for a dial's result, so
// p.beginDial()(nil) is a dial that succeeds immediately. The result of an earlier dial must not undo its
// effect.
func TestStaleDialResultIsIgnored(t *testing.T) {
	// No background loops: only this test reports dials.
	p := &Proxy{cfg: Config{Listen: porttest.Addrs(t, 1)[0], Upstream: NewLink(), Downstream: NewLink()}, ctx: t.Context(), stop: func() {}}
	defer p.Close()

	lateRejection := p.beginDial()
	p.beginDial()(nil)
	lateRejection(syscall.ECONNREFUSED)
	if p.listener == nil {
		t.Fatal("an old rejection has closed the listener")
	}

	lateConnection := p.beginDial()
	p.beginDial()(syscall.ECONNREFUSED)
	lateConnection(nil)
	if p.listener != nil {
		t.Error("an old connection has opened the listener")
	}
}
