package browsertest

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/chromedp"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/holder/ondemand"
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
		{"tenant search", testTenantSearch},
		{"leader", testLeader},
		{"delayed release", testDelayedRelease},
		{"long handoff", testLongHandoff},
		{"invisible characters", testInvisibleCharacters},
		{"inherited names", testInheritedNames},
		{"position", testPosition},
		{"tick before a navigation", testTickBeforeNavigation},
		{"key like a filter", testKeyLikeFilter},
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
		"names/1/" + long + "🇩🇪" + "0123456789abc":                  "0123456789abc",
		"names/2/" + long + "👩\u200d👩\u200d👧" + "0123456789a":       "👩\u200d👩\u200d👧0123456789a",
		"names/3/" + long + "e\u0301" + "0123456789abc":             "0123456789abc",
		"names/4/" + strings.Repeat("שלום עולם ", 20) + "אחרון":     "",
		"names/5/" + strings.Repeat("مرحبا بالعالم ", 12) + "مرحبا": "",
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

// awaitTexts waits until the visible elements that match selector have exactly these texts.
func (p *page) awaitTexts(selector string, texts ...string) {
	p.t.Helper()
	p.await(fmt.Sprintf("%q in %s", texts, selector), fmt.Sprintf(
		"[...document.querySelectorAll(%s)].filter((e) => e.checkVisibility()).map((e) => e.innerText).join('|') === %s",
		quote(selector), quote(strings.Join(texts, "|"))))
}

func testTenantSearch(c cluster, p *page) {
	c.startReplica("shop", "web-a", "t1")
	c.startReplica("shop", "web-b", "t10", "globex-eu")
	p.load("#/services?prefix=shop%2F")
	p.awaitTexts(".rows .owner", "web-a", "web-b")
	for _, search := range [][2]string{{"shop/t1", "web-a"}, {"shop/globex", ""}, {"t1", "web-a"}, {"b-b", "web-b"}} {
		p.goTo("#/services?prefix=shop%2F&find=" + search[0])
		p.awaitTexts(".rows .owner", search[1])
	}
}

// startCandidate starts a replica that lists one key, as a proxy with --key main does.
func startCandidate(t testing.TB, store *client.Client, service, owner string) *ondemand.Replica[struct{}] {
	t.Helper()
	replica, err := ondemand.New(store, ondemand.Config[struct{}]{
		Service:   service,
		Keys:      []string{service + "/main"},
		Holder:    holder.Config{Owner: owner, TTL: time.Minute},
		NoBalance: true,
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = replica.Shutdown(context.Background()) })
	return replica
}

func testLeader(c cluster, p *page) {
	first := startCandidate(c.T, c.c, "wiki", "web-a")
	p.load("#/services?prefix=wiki%2F")
	p.awaitTexts(".rows .state", "leader")
	startCandidate(c.T, c.c, "wiki", "web-b")
	p.awaitTexts(".rows .state", "leader", "standby")
	p.capture("leader")
	if err := first.Shutdown(c.T.Context()); err != nil {
		c.T.Fatal(err)
	}
	p.awaitText(".by-replica .row", "web-b\n1\nleader")
}

func testDelayedRelease(c cluster, p *page) {
	const heldFor = ".epochs tbody tr:last-child td:nth-child(4)"
	held := c.hold("kept/1", "first")
	p.load("#/leases?prefix=kept%2F&key=kept%2F1")
	p.awaitText(".epochs", "current")
	p.awaitText(".by-key", "first")
	request := lease.ReleaseRequest{Key: held.Key, Owner: held.Owner, Epoch: held.Epoch, Keep: 10 * time.Minute}
	if _, err := c.c.Release(c.T.Context(), request); err != nil {
		c.T.Fatal(err)
	}
	for range 2 { // from the event, and then from the history
		p.awaitText(".by-key .row:not(.soon) .left", "released") // no renewal is overdue
		p.awaitText(".now", "released the lease, but keeps the key taken")
		p.awaitText(".epochs", "released")
		p.capture("delayed-release")
		p.do("reload", chromedp.Reload())
	}
	p.awaitText(heldFor, "s")
	during := p.text(heldFor)

	c.release(held)
	p.awaitText(".now", "Free")
	p.awaitTexts(heldFor, during)
	c.hold("kept/1", "second")
	p.awaitText(".epochs", "current")
	p.awaitTexts(heldFor, during)
	p.awaitText(".now", "holds the lease")
}

func testLongHandoff(c cluster, p *page) {
	owner := strings.Repeat("tenant-router.", 3) + "6f9c7d-"
	c.release(c.hold("handoff/1", owner+"4kq2x"))
	c.hold("handoff/1", owner+"z8w1m")
	c.AwaitAgreement()
	p.load("#/activity?prefix=handoff%2F")
	p.awaitText(".rows .owner", "4kq2x → tenant")
	defer p.do("restore the screen", chromedp.EmulateViewport(desktop().width, desktop().height))
	for _, s := range []screen{desktop(), phone()} {
		p.do("resize", chromedp.EmulateViewport(s.width, s.height))
		p.await("the arrow and both ends are visible", `(() => {
			const cell = document.querySelector('.rows .owner');
			const isCut = (e) => e.scrollWidth > e.clientWidth;
			return !isCut(cell) && [...cell.children].filter(isCut).every((e) => !/4kq2x|→|z8w1m/.test(e.textContent));
		})()`)
		p.capture("handoff-" + s.name)
	}
}

func testInvisibleCharacters(c cluster, p *page) {
	const key, shownKey, owner = "spelled/a\u202ebc", `"spelled/a\u202ebc"`, "two  spaces"
	c.acquire(lease.AcquireRequest{Key: key, Owner: owner, TTL: time.Hour, Attributes: map[string]string{"a\u200b": "b "}})
	p.load("#/leases?prefix=spelled%2F")
	p.awaitTexts(".rows .attributes", `"a\u200b"="b "`)
	p.click(".rows .key", shownKey)
	p.awaitTexts("#details h2", shownKey)
	p.awaitTexts(".rows .owner, .now strong, .epochs td:nth-child(2)", owner, owner, owner)
	p.awaitText(".facts", `"a\u200b"`)
	p.click("#details button", "Evict…")
	p.awaitText("dialog", owner+" holds "+shownKey)
	p.capture("invisible")

	for name, want := range map[string]string{
		`a\u202eb`:        `a\u202eb`,
		shownKey:          `"\"spelled/a\\u202ebc\""`,
		"a\u00a0b":        `"a\u00a0b"`,
		" a":              `" a"`,
		"a\U000e0041":     `"a\U000e0041"`,
		"👩\u200d👩\u200d👧": "👩\u200d👩\u200d👧",
	} {
		if got := read[string](p, "import('./format.js').then(({ spelled }) => spelled("+quote(name)+"))"); got != want {
			p.t.Errorf("%q is shown as %s, want %s", name, got, want)
		}
	}
}

func testInheritedNames(c cluster, p *page) {
	c.hold("inherited/1", "o")
	for _, address := range []string{"#/leases?by=constructor&", "#/leases?by=__proto__&", "#/constructor?"} {
		p.load(address + "prefix=inherited%2F")
		p.awaitText(".by-key", "inherited/1")
	}
}

func testPosition(c cluster, p *page) {
	for i := range 50 {
		c.hold(fmt.Sprintf("position/%03d", i), "o")
	}
	p.load("#/leases?prefix=position%2F&show=all") // so that leaving also replaces the watch
	p.awaitText(".count", "50 leases")
	p.awaitText(".by-key", "position/000")
	p.scrollTo(500)
	p.await("the position is stored", "history.state?.scrollTop === 500")
	// On a busy machine, an update can come between a change of the address and its event.
	read[string](p, `(async () => {
		const { UpdateThrottle } = await import('./throttle.js');
		const { runNow } = UpdateThrottle.prototype;
		history.pushState(null, '', '#/activity?prefix=position%2F');
		await new Promise((resolve) => {
			UpdateThrottle.prototype.runNow = function () { resolve(runNow.call(this)); };
		});
		UpdateThrottle.prototype.runNow = runNow;
		dispatchEvent(new HashChangeEvent('hashchange'));
		return '';
	})()`)
	p.awaitText(".count", "handoffs")
	read[string](p, "history.back(); ''")
	p.await("the list is where it was", "document.querySelector('.by-key')?.scrollTop === 500")
}

// The list of sessions is rendered at each tick, but never with the next route's filters.
func testTickBeforeNavigation(_ cluster, p *page) {
	p.load("#/sessions")
	p.awaitText(".count", "session")
	renders := read[[]int](p, `(async () => {
		const [{ News }, { Table }] = await Promise.all([import('./news.js'), import('./table.js')]);
		let renders = 0;
		Table.prototype.show = () => renders++;
		const nextTick = () => new Promise((resolve) => { News.prototype.show = () => resolve(renders); });
		const before = await nextTick();
		history.pushState(null, '', '#/leases?find=owner%3Ao');
		return [before, await nextTick()];
	})()`)
	if renders[0] == 0 || renders[1] != renders[0] {
		p.t.Errorf("%d renders before the address changed, and %d after; want some, and none", renders[0], renders[1]-renders[0])
	}
}

func testKeyLikeFilter(c cluster, p *page) {
	c.hold("owner:alice/1", "bob")
	c.hold("owner:bob/1", "carol")
	c.hold("owner:carol/1", "alice")
	p.load("#/leases?prefix=owner&find=owner:alice")
	p.awaitTexts(".rows .key", "owner:alice/1", "owner:carol/1")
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
