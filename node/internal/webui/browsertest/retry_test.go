package browsertest

import (
	"fmt"
	"testing"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// fakeClock stops performance.now() and the timers of 10 s or more, which then move only by advance(ms). Shorter timers
// stay real, so that the page keeps drawing and reading the status.
const fakeClock = `(() => {
	const { setTimeout: set, clearTimeout: clear } = window;
	const timers = new Set();
	let now = Math.ceil(performance.now());
	performance.now = () => now;
	window.setTimeout = (run, ms) => {
		if (!(ms >= 10_000)) return set(run, ms);
		const timer = { run, at: now + ms };
		timers.add(timer);
		return timer;
	};
	window.clearTimeout = (timer) => timers.delete(timer) || clear(timer);
	window.advance = (ms) => {
		now += ms;
		for (const timer of [...timers]) {
			if (timer.at <= now && timers.delete(timer)) timer.run();
		}
		return true;
	};
	return true;
})()`

// denyPath responds 403 to the first two requests for a path, as a gateway might, so the status shows no change. It
// counts that path's requests, and those for the status.
const denyPath = `(() => {
	const send = window.fetch;
	window.attempts = window.polls = 0;
	window.fetch = async (url, options) => {
		if (url === 'v1/status') polls++;
		if (!url.startsWith(%s) || ++attempts > 2) return send(url, options);
		return Response.json({ error: { reason: 'PERMISSION_DENIED', message: 'not now', metadata: {} } }, { status: 403 });
	};
	return true;
})()`

// The node logs each denial, so the page must not repeat one sooner either.
func TestPageRetriesADeniedViewEveryMinute(t *testing.T) {
	c := start(t)
	attach(t, c.c, c.acquire(lease.AcquireRequest{Key: "payroll/1", Owner: "worker-1", TTL: time.Hour}), time.Hour)

	for _, tt := range []struct{ name, address, path, data string }{
		{"leases", "#/leases?prefix=payroll", "v1/watch?prefix=payroll", "worker-1"},
		{"sessions", "#/sessions", "v1/sessions", "worker-1"},
		{"settings", "#/cluster", "v1/settings", "max-keys"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			p := open(t, c.urls[0]+"#/activity?prefix=other", desktop())
			p.awaitText("#summary", "leader")
			read[bool](p, fakeClock)
			read[bool](p, fmt.Sprintf(denyPath, quote(tt.path)))
			p.goTo(tt.address)
			p.awaitText("body", "not now")

			awaitPoll := func() { p.await("the status is read again", fmt.Sprint("polls > ", read[int](p, "polls"))) }
			for denials := 1; denials <= 2; denials++ {
				read[bool](p, "advance(59_000)")
				awaitPoll()
				if attempts := read[int](p, "attempts"); attempts != denials {
					t.Fatalf("got %d requests within a minute of denial %d", attempts, denials)
				}
				read[bool](p, "advance(1000)")
				p.await("the request is repeated", fmt.Sprint("attempts > ", denials))
				awaitPoll()
			}
			p.awaitText("#view", tt.data)
			p.await("the denial is gone", "!document.body.innerText.includes('not now')")
		})
	}
}
