package connlimit

import (
	"crypto/tls"
	"net"
	"net/http"
	"time"
)

// This file keeps a flood of unauthenticated connections from taking the CPU. Until its caller has authenticated, a
// connection is untrusted. It pays for its work from a shared budget of CPU time, and waits while that is used up.
//
// Bytes have a fixed price. The cost of a TLS handshake depends on the client, so the timer c.handshake measures it.
// The timer must run only while the handshake computes, so Read and Write pause it:
//
//	handshake   | compute | Write | compute | Read | compute |
//	timer         running   paused  running  paused  running
//
// The measured time can be charged only afterward. To limit such unpaid work, only a few handshakes may compute at
// once: the timer needs one of the budget's "slots" to run, and frees it when it pauses.

// hasBudget reports whether the port of c limits CPU time.
func (c *Conn) hasBudget() bool { return c != nil && c.meter.budget != nil }

// isMetered reports whether c has to pay for its handshake and its traffic.
func (c *Conn) isMetered() bool { return c.hasBudget() && !c.trusted.Load() }

// Handshake calls run, which performs the TLS handshake of c, and charges the time that it computes.
// It may fail without calling run, and then closes c.
func (c *Conn) Handshake(run func() error) error {
	if !c.isMetered() {
		return run()
	}
	c.handshake.begin()
	defer c.handshake.end()
	// Run the timer now, instead of at the first Read. The server may have buffered the ClientHello already, and
	// then the handshake starts to compute without a Read.
	const noCost = 0 // there are no bytes to pay for
	if err := c.payAndResumeHandshake(noCost); err != nil {
		return err
	}
	return run()
}

// TrackHandshake is [Conn.Handshake] for an [http.Server] that terminates TLS. Use it as its ConnState.
func TrackHandshake(conn net.Conn, state http.ConnState) {
	_, secured := conn.(*tls.Conn)
	c := Of(conn)
	if !secured || !c.isMetered() {
		return
	}
	if state == http.StateNew {
		c.handshake.begin()
	} else {
		c.handshake.end()
	}
}

// ChargeTransfer waits until an untrusted connection may process that many bytes. [Conn.Read] already charges for
// incoming bytes, so servers call this for what they write, and for each frame. If it fails, c is closed.
func (c *Conn) ChargeTransfer(bytes int) error {
	if !c.isMetered() {
		return nil
	}
	return c.pay(transferCost(bytes))
}

// ChargeRequest charges for a request that has failed to authenticate, and waits until the budget allows that. It
// reports false if it has given up waiting. cost is the request's measured CPU time.
//
// Even a trusted connection pays, because a load balancer may send the requests of valid and invalid clients on the
// same one. The wait does not end with the request's context, or a client could avoid the charge by canceling.
func (c *Conn) ChargeRequest(cost time.Duration) bool {
	if !c.hasBudget() {
		return true
	}
	c.handshake.pause()
	return c.meter.spend(c.whileOpen, work{cost: stepCost + min(cost, maxMeasuredCost)})
}

// pay waits until the budget allows cost, or c becomes trusted. If it gives up waiting, it closes c.
func (c *Conn) pay(cost time.Duration) error {
	c.handshake.pause() // waiting is not computing
	granted := c.meter.spend(c.whileUntrusted, work{cost: cost})
	return c.closeIfOverBudget(granted)
}

// payAndResumeHandshake is like pay, but also waits for a slot, and then runs the handshake's timer.
func (c *Conn) payAndResumeHandshake(cost time.Duration) error {
	c.handshake.pause()
	granted := c.meter.spend(c.whileUntrusted, work{cost: cost, needsSlot: true})
	if granted {
		c.handshake.resume()
	}
	return c.closeIfOverBudget(granted)
}

func (c *Conn) closeIfOverBudget(granted bool) error {
	if granted || c.trusted.Load() {
		return nil
	}
	_ = c.Close()
	return errOverBudget
}

// Read implements [net.Conn]. An untrusted connection pays for the bytes before the server gets them.
func (c *Conn) Read(b []byte) (int, error) {
	if !c.isMetered() {
		return c.Conn.Read(b)
	}
	c.handshake.pause()
	n, err := c.Conn.Read(b)
	if n == 0 {
		return 0, err
	}
	var budgetErr error
	if c.handshake.isInProgress() { // these bytes start its next computation
		budgetErr = c.payAndResumeHandshake(transferCost(n))
	} else {
		budgetErr = c.pay(transferCost(n))
	}
	if budgetErr != nil {
		return 0, budgetErr
	}
	return n, err
}

// Write implements [net.Conn]. It never waits for the budget. Closing a TLS connection writes an alert, so a
// wait here would block Close.
func (c *Conn) Write(b []byte) (int, error) {
	wasRunning := c.handshake.isRunning()
	c.handshake.pause()
	n, err := c.Conn.Write(b)
	if wasRunning {
		// After a write, a handshake usually reads, and Read would resume the timer. But a client can send its next
		// message in advance, such as a second ClientHello. The handshake then computes without another Read,
		// and that must be charged too.
		c.handshake.resumeWithoutWaiting()
	}
	return n, err
}
