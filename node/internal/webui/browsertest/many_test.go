package browsertest

import (
	"flag"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"

	"github.com/leasenode/leasenode/lease"
)

var leases = flag.Int("leases", 25_000, "how many leases TestManyLeases has: more than 20,000")

// With more than 20,000 leases, the page does not watch renewals, and asks for a filter. It must still scroll, search
// and show changes, while it draws only the visible rows.
//
// start runs a cluster c, and open loads the web UI of one node in a browser. p.awaitText waits until the element with
// a CSS selector contains a text.
func TestManyLeases(t *testing.T) {
	if testing.Short() {
		t.Skip("granting this many leases is slow")
	}
	c := start(t)
	var granting sync.WaitGroup
	const workers = 200
	for worker := range workers {
		granting.Go(func() {
			for i := worker; i < *leases; i += workers {
				r := lease.AcquireRequest{Key: fmt.Sprintf("sensors/%06d", i), Owner: fmt.Sprintf("collector-%d", i%40), TTL: time.Hour}
				if _, err := c.c.Acquire(t.Context(), r); err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	granting.Wait()
	p := open(t, c.urls[c.follower()], desktop())
	p.awaitText(".count", "filter by prefix to see the time left")
	p.awaitText(".count", fmt.Sprintf("%d,%03d leases", *leases/1000, *leases%1000))
	p.awaitText(".by-key", "sensors/000000")

	// The End key scrolls to the last lease.
	p.do("go to the table", chromedp.Focus(".by-key"))
	p.press(kb.End)
	p.awaitText(".by-key", fmt.Sprintf("sensors/%06d", *leases-1))
	if rows := read[int](p, "document.querySelectorAll('.rows .row').length"); rows > 100 {
		t.Errorf("%d rows are drawn", rows)
	}

	// "/" begins a search. Its results follow an acquire and a release.
	p.press("/012345")
	p.awaitText(".count", "1 lease")
	taken := c.acquire(lease.AcquireRequest{Key: "sensors/012345/new", Owner: "worker-1", TTL: time.Hour})
	p.awaitText(".by-key .owner", "worker-1")
	c.release(taken)
	p.awaitText(".row.free", "worker-1")
	p.measure()
}

// The event of a renewal has no attributes, so the page must keep those that it knows. Events arrive in order, so once
// "later" appears, the page has handled the renewal.
func TestRenewalKeepsAttributesVisible(t *testing.T) {
	c := start(t)
	c.acquire(lease.AcquireRequest{Key: "renewed", Owner: "o", TTL: time.Hour, Attributes: map[string]string{"zone": "a"}})
	p := open(t, c.urls[c.follower()], desktop())
	p.awaitText(".by-key", "zone=a")
	if _, err := c.c.Renew(t.Context(), lease.RenewRequest{Key: "renewed", Owner: "o", Epoch: 1, TTL: time.Hour}); err != nil {
		t.Fatal(err)
	}
	c.acquire(lease.AcquireRequest{Key: "later", Owner: "o", TTL: time.Hour})
	p.awaitText(".by-key", "later")
	p.awaitText(".by-key", "zone=a")
}

// measure logs search and scroll latency. It asserts nothing, because both depend on the machine.
func (p *page) measure() {
	// find searches for a text, and returns how many milliseconds that took.
	const find = `((text) => {
		const begin = performance.now();
		const find = document.querySelector('#find');
		find.value = text;
		find.dispatchEvent(new Event('input'));
		return performance.now() - begin;
	})`
	p.t.Logf("%.0f ms to find an owner, %.0f ms for the next", read[float64](p, find+"('collector-7')"), read[float64](p, find+"('collector-8')"))
	read[float64](p, find+"('')")

	// scroll scrolls for 120 frames, and returns their durations, sorted.
	const scroll = `new Promise((done) => {
		const table = document.querySelector('.by-key'), frames = [];
		let last = performance.now();
		const step = () => {
			const now = performance.now();
			frames.push(now - last);
			last = now;
			table.scrollTop += 900;
			if (frames.length < 120) requestAnimationFrame(step);
			else done(frames.sort((a, b) => a - b));
		};
		requestAnimationFrame(step);
	})`
	frames := read[[]float64](p, scroll)
	p.t.Logf("a frame while scrolling: median %.0f ms, 95 %% within %.0f ms, at most %.0f ms", frames[len(frames)/2], frames[len(frames)*95/100], frames[len(frames)-1])
}
