package browsertest

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/chromedp"

	"github.com/leasenode/leasenode/lease"
)

// The page shows nothing false, and its controls work while the data changes. The cases share a cluster and a browser,
// because starting them takes longer than most cases. The last one stops a node.
func TestPageTellsTheTruth(t *testing.T) {
	c := start(t)
	p := open(t, c.urls[0], desktop())
	for _, test := range []struct {
		name string
		run  func(cluster, *page)
	}{
		{"eviction", testEviction},
		{"names", testNames},
		{"overdue lease", testOverdueLease},
		{"free keys", testFreeKeys},
		{"prefix", testPrefix},
		{"find", testFind},
		{"click on a moving row", testClickOnMovingRow},
		{"recent owners", testRecentOwners},
		{"stalled requests", testStalledRequests},
		{"no free connection", testNoFreeConnection},
	} {
		t.Run(test.name, func(sub *testing.T) {
			p.t, c.T = sub, sub
			defer func() { p.t, c.T = t, t }()
			test.run(c, p)
		})
	}
}

// load opens an address as a new page, which knows nothing from earlier events.
func (p *page) load(address string) {
	p.t.Helper()
	p.goTo(address)
	p.do("reload", chromedp.Reload())
}

// hold acquires a key for an hour.
func (c cluster) hold(key, owner string) lease.Record {
	c.T.Helper()
	return c.acquire(lease.AcquireRequest{Key: key, Owner: owner, TTL: time.Hour})
}

func testEviction(c cluster, p *page) {
	held := c.hold("evict/1", "first")
	p.load("#/leases?prefix=evict%2F")
	p.click(".by-key .key", "evict/1")
	p.click("#details button", "Evict…")
	p.click("dialog button", "Evict")
	p.awaitText(".now", "evicted")
	p.await("the dialog is closed", "!document.querySelector('dialog')")

	// The lease can still be ended immediately. Going back closes that dialog.
	p.click("#details button", "Evict…")
	p.awaitText("dialog button", "Evict now")
	read[string](p, "history.back(); ''")
	p.await("the dialog is closed", "!document.querySelector('dialog')")

	c.release(held)
	c.hold("evict/1", "second")
	c.AwaitAgreement() // the page must list after the grant
	p.load("#/activity?prefix=evict%2F")
	p.awaitText(".by-event .how", "evicted")
}

func testNames(c cluster, p *page) {
	long := strings.Repeat("shard-", 30)
	tails := map[string]string{ // by key
		"names/1/" + long + "🇩🇪" + "0123456789abc":              "0123456789abc",
		"names/2/" + long + "👩\u200d👩\u200d👧" + "0123456789a":   "👩\u200d👩\u200d👧0123456789a",
		"names/3/" + long + "e\u0301" + "0123456789abc":         "0123456789abc",
		"names/4/" + strings.Repeat("שלום עולם ", 20) + "אחרון": "",
		"names/5/" + strings.Repeat("مرحبا بالعالم ", 12):       "",
	}
	for key := range tails {
		c.hold(key, "o")
	}
	p.load("#/leases?prefix=names%2F")
	p.awaitText(".count", "5 leases")
	for key, want := range tails {
		p.await(fmt.Sprintf("the end of %q is %q", key, want), fmt.Sprintf(
			"[...document.querySelectorAll('.rows .key')].some((e) => e.textContent === %s && e.lastChild.textContent === %s)",
			quote(key), quote(want)))
	}
	p.capture("names")
}

// The page has seen neither the grant nor a renewal, so no event tells it the TTL. The test makes the grant two hours
// old by changing the history in the browser, because a real lease is overdue for too short a time.
func testOverdueLease(c cluster, p *page) {
	c.hold("overdue/late", "stopped")
	c.hold("overdue/new", "running")
	p.load("#/cluster?prefix=overdue%2F")
	read[string](p, `{
		const realFetch = fetch;
		window.fetch = async (url, options) => {
			const response = await realFetch(url, options);
			if (!response.ok || !url.startsWith('v1/history?key=overdue%2Flate')) return response;
			const history = await response.json();
			history.entries[0].at_ms -= 7200_000;
			return Response.json(history);
		};
	} ''`)
	p.goTo("#/leases?prefix=overdue%2F&show=soon")
	p.awaitText(".row.soon", "overdue/late")
	p.await("all are checked", "document.querySelector('.count').innerText === '1 lease'")
}

func testFreeKeys(c cluster, p *page) {
	c.hold("free/1", "both")
	c.release(c.hold("free/2", "both"))
	c.release(c.hold("free/3", "former"))
	p.load("#/leases?prefix=free%2F&show=all&by=owners")
	p.awaitText(".count", "1 lease, 2 free keys")
	p.awaitText(".by-group .rows", "both\n1\n")
	p.await("no owner without leases is listed", "!document.querySelector('.by-group').innerText.includes('former')")
}

func testPrefix(c cluster, p *page) {
	c.hold("prefix/a/1", "o")
	c.hold("prefix/b/1", "o")
	awaitPrefix := func(prefix string) {
		p.t.Helper()
		p.await("the field and the URL have the prefix "+prefix, fmt.Sprintf(
			"document.querySelector('#prefix')?.value === %s && (new URLSearchParams(location.hash.split('?')[1]).get('prefix') ?? '') === %[1]s",
			quote(prefix)))
	}
	p.load("#/leases?prefix=prefix%2F")
	p.awaitText(".count", "2 leases")
	p.click("#views a", "Activity")
	p.awaitText(".count", "handoffs")
	awaitPrefix("prefix/")

	p.click("#views a", "Leases")
	p.awaitText(".count", "2 leases")
	read[string](p, "{ const field = document.querySelector('#prefix'); field.focus(); field.setSelectionRange(7, 7); } ''")
	p.press("a" + enterKey)
	p.awaitText(".count", "1 lease")
	read[string](p, "history.back(); ''")
	awaitPrefix("prefix/")

	p.press(escapeKey) // clears a search field, like its ×
	awaitPrefix("")
}

func testFind(c cluster, p *page) {
	for i := range 50 {
		c.hold(fmt.Sprintf("find/%03d", i), "o")
	}
	c.release(c.hold("find/free", "o"))
	p.load("#/leases?prefix=find%2F")
	p.awaitText(".by-key", "find/000")
	read[int](p, "document.querySelector('.table').scrollTop = 500")
	p.press(findKey + "find/0 ")
	p.awaitText(".count", "50 leases")
	p.await("the first result is in view", "document.querySelector('.table').scrollTop === 0")

	p.goTo("#/leases?prefix=find%2F&find=nothing")
	p.awaitText(".empty", "No matching leases")
	p.await("no details are offered for text that is no key", "!document.querySelector('.empty button')")

	p.goTo("#/leases?prefix=find%2F&find=free+")
	p.awaitText(".empty button", "Show details for key find/free")
	read[bool](p, "Boolean(window.offered = document.querySelector('.empty button'))")
	read[bool](p, "dispatchEvent(new HashChangeEvent('hashchange'))") // updates the view
	if !read[bool](p, "window.offered.isConnected") {
		p.t.Error("an update replaced the button, which loses a click in progress")
	}

	c.startReplica("notes", "web-1", "acme")
	c.startReplica("notes", "web-2")
	p.goTo("#/services?find=acme+")
	p.awaitText(".count", "1 service, 1 replica, 1 tenant")
}

func testClickOnMovingRow(c cluster, p *page) {
	const first = "document.querySelector('.rows .row')"
	c.hold("moving/b", "o")
	p.load("#/leases?prefix=moving%2F")
	p.awaitText(".by-key", "moving/b")
	read[bool](p, first+".dispatchEvent(new PointerEvent('pointerdown'))")
	c.hold("moving/a", "o")
	p.await("another key has the first row", first+".innerText.includes('moving/a')")
	read[bool](p, first+".dispatchEvent(new PointerEvent('click', {detail: 1}))")
	p.awaitText("#details h2", "moving/b")
}

func testRecentOwners(c cluster, p *page) {
	evicted := c.hold("owners/1", "tenant-router-6f9c7d58b4-4kq2x")
	request := lease.EvictRequest{Key: evicted.Key, Epoch: evicted.Epoch, By: strings.Repeat("operator", 12)}
	if _, err := c.c.Evict(c.T.Context(), request); err != nil {
		c.T.Fatal(err)
	}
	c.release(evicted)
	for _, owner := range []string{"earlier", "latest"} {
		c.Eventually(owner+" gets the key", func(ctx context.Context) bool {
			_, err := c.c.Acquire(ctx, lease.AcquireRequest{Key: "owners/1", Owner: owner, TTL: 200 * time.Millisecond})
			return err == nil
		})
	}
	p.load("#/leases?key=owners%2F1")
	p.awaitText(".epochs tbody tr:nth-child(1)", "expired")
	p.awaitText(".epochs tbody tr:nth-child(2)", "at most")
	defer p.do("restore the screen", chromedp.EmulateViewport(desktop().width, desktop().height))
	for _, s := range []screen{desktop(), phone()} {
		p.do("resize", chromedp.EmulateViewport(s.width, s.height))
		p.await("the table fits, and has room for the owners", `(() => {
			const panel = document.querySelector('#details');
			return panel.scrollWidth <= panel.clientWidth && document.querySelector('.epochs td:nth-child(2)').clientWidth > 60;
		})()`)
		p.capture("recent-owners-" + s.name)
	}
}

// The watches work, but no other request gets a response, and ten seconds pass.
func testStalledRequests(c cluster, p *page) {
	c.hold("stalled/1", "o")
	p.load("#/cluster?key=stalled%2F1")
	p.awaitText(".epochs", "current")
	p.awaitText("#details", "No waiters")
	p.awaitText(".cluster", "max-keys")
	p.await("it is fresh", isFresh)
	read[string](p, `{
		const realFetch = fetch, now = Date.now;
		window.fetch = (url, options) => (/^v1\/(watch|lease)/.test(url) ? realFetch(url, options) : new Promise(() => {}));
		Date.now = () => now() + 10_000;
	} ''`)
	p.awaitText("#trouble", "The cluster status is not being updated")
	p.awaitText("#summary", "cluster status unknown")
	p.awaitText("#freshness.stale", "old")
	p.awaitText("#details h3", "Wait queue As of")
	p.awaitText("#details h3", "Recent owners As of")
	p.awaitText(".cluster h2", "Settings As of")
	p.capture("stalled")
}

// A browser has six connections to a host. The page's watches take two, and the test takes four, as two more windows do.
func testNoFreeConnection(c cluster, p *page) {
	p.load("#/cluster?key=stalled%2F1")
	p.awaitText(".now.held", "holds the lease")
	p.awaitText("#summary", "3 of 3 nodes")
	read[int](p, "window.streams = []; [1, 2, 3, 4].map((i) => fetch('v1/watch?key=' + i).then((r) => streams.push(r))).length")
	p.await("four more watches are open", "streams.length === 4")
	c.Kill(2)
	p.awaitText("#summary", "2 of 3 nodes")
}
