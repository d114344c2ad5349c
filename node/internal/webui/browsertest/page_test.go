package browsertest

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// These tests open the web UI of a real cluster, c, in a browser. For a page p:
//
//	p.awaitText(selector, text)   waits until a visible element contains the text
//	p.await(what, expression)     waits until a JavaScript expression is true
//	read[T](p, expression)        evaluates a JavaScript expression

const (
	enterKey       = "\r"
	escapeKey      = "\x1b"
	findKey        = "/" // moves to the search field
	clusterViewKey = "3"
)

// Using only the keyboard, on a desktop and on a phone: find a key, see its waiters and a handoff, and
// continue after the leader fails.
func TestPageFollowsKeyAcrossFailover(t *testing.T) {
	c := start(t)
	first := c.acquire(lease.AcquireRequest{Key: "orders/7", Owner: "worker-1", TTL: time.Hour})
	c.acquire(lease.AcquireRequest{Key: "mail/1", Owner: "mailer", TTL: time.Hour})
	c.waits("orders/7", "worker-2", time.Hour)
	node := c.follower()
	url := c.urls[node]
	pages := []*page{open(t, url, desktop()), open(t, url, phone().dark())}
	for _, p := range pages {
		p.awaitText(".by-key", "mail/1")
		p.press(findKey)
		p.press("orders/7")
		p.await("mail/1 is gone", "!document.querySelector('.by-key').innerText.includes('mail/1')")
		p.press(enterKey)
		p.awaitText(".now.held", "worker-1")
		p.awaitText(".queue", "worker-2")
	}
	c.release(first)
	for _, p := range pages {
		p.awaitText(".now.held", "worker-2")
		p.awaitText(".epochs", "released")
		p.press(escapeKey)
		p.await("the details are closed", "document.querySelector('#details').hidden")
		p.awaitText(".by-key", "worker-2")
	}

	// The test is about to kill the leader, which must not be the node that serves the pages. Starting the browsers can
	// have caused an election, so move the leadership away if necessary, and wait until the pages show the leader.
	var leader int
	c.Eventually("the pages show another node as the leader", func(ctx context.Context) bool {
		leader = c.Leader()
		if leader == node {
			transfer := lease.MemberChange{Action: lease.MemberTransfer, ID: c.Nodes[(node+1)%3].ID}
			_ = c.c.ChangeMember(ctx, transfer) // the next poll checks it
			return false
		}
		return !slices.ContainsFunc(pages, func(p *page) bool {
			return !containsAll(read[string](p, "document.querySelector('#summary').textContent"), "leader "+c.Nodes[leader].ID)
		})
	})
	for _, p := range pages {
		p.await("no earlier election is announced",
			"!document.querySelector('#news').textContent.includes('is now the leader')")
	}
	c.Kill(leader)
	for _, p := range pages {
		p.awaitText("#news", "is now the leader")
	}
	c.acquire(lease.AcquireRequest{Key: "orders/70", Owner: "worker-3", TTL: time.Hour})
	for _, p := range pages {
		p.awaitText(".by-key", "worker-3")
		p.await("it is fresh", isFresh)
	}
}

// The node that serves the page stops, and the key changes owners meanwhile. The page must mark its data as stale, and
// link to another node. When its node has restarted, it must show the new owner.
func TestPageMarksStaleData(t *testing.T) {
	c := start(t)
	held := c.acquire(lease.AcquireRequest{Key: "orders/7", Owner: "worker-1", TTL: time.Hour})
	node := c.follower()
	p := open(t, c.urls[node]+"#/leases?key=orders%2F7", desktop())
	p.awaitText(".by-key", "worker-1")
	p.awaitText(".now.held", "holds the lease")
	p.awaitText(".epochs", "current")
	p.awaitText("#summary", "3 of 3 nodes")
	c.Kill(node)
	p.awaitText("#trouble", "is not responding")
	c.release(held)
	c.acquire(lease.AcquireRequest{Key: "orders/7", Owner: "worker-2", TTL: time.Hour})
	p.await("the age is on it", "/This data is .* old/.test(document.querySelector('#trouble').innerText)")
	p.awaitText(".now.stale", "held the lease")
	p.awaitText(".epochs", "last known")
	p.await("the table is marked", "document.body.classList.contains('stale')")
	if text := p.text(".now"); !containsAll(text, "worker-1", "ago") {
		t.Errorf("unexpected details: %q", text)
	}
	other := (node + 1) % len(c.urls)
	p.await("there is a link to the page of another node",
		fmt.Sprintf("[...document.querySelectorAll('#trouble a')].some((a) => a.href === %s)",
			quote(c.urls[other]+"#/leases?key=orders%2F7")))
	c.Start(node)
	p.awaitText(".now.held", "worker-2")
	p.awaitText(".by-key", "worker-2")
	p.await("the warning is gone",
		"document.querySelector('#trouble').innerText === '' && !document.body.classList.contains('stale')")
}

func TestFindFiltersActivity(t *testing.T) {
	c := start(t)
	for _, key := range []string{"orders/7", "mail/1"} {
		c.acquire(lease.AcquireRequest{Key: key, Owner: "worker-1", TTL: time.Hour})
	}
	p := open(t, c.urls[0]+"#/cluster", phone())
	p.awaitText("#summary", "3 of 3 nodes")
	p.await("the cluster ID is shown", `/Cluster ID\s+[0-9a-f]{32}/.test(document.body.innerText)`)
	p.goTo("#/activity?events=all")
	p.awaitText(".by-event", "mail/1")
	p.press(findKey)
	p.press("orders")
	p.await("mail/1 is gone", "!document.querySelector('main').innerText.includes('mail/1')")
	p.awaitText(".by-event", "orders/7")
}

func TestPageEvictsAndTransfersLeadership(t *testing.T) {
	c := start(t)
	c.acquire(lease.AcquireRequest{Key: "orders/7", Owner: "worker-1", TTL: time.Hour})
	p := open(t, c.urls[0]+"#/leases?key=orders%2F7", desktop())
	p.click("#details button", "Evict…")
	p.awaitText("dialog", "There are never two owners")
	p.click("dialog button", "Cancel")
	p.await("the dialog is closed", "document.querySelector('dialog') === null")
	p.click("#details button", "Evict…")
	p.click("dialog label", "End the lease immediately")
	p.click("dialog button", "Evict now")
	p.await("the dialog is closed", "document.querySelector('dialog') === null")
	p.awaitText(".now", "Free")
	p.awaitText(".epochs", "evicted by web UI")

	next := c.Nodes[c.follower()].ID
	p.press(escapeKey)
	p.press(clusterViewKey)
	change := fmt.Sprintf("button[aria-label='Change %s']", next)
	p.click(change, "Change…")
	// Remember the button, to check below that updating the table has not replaced it.
	read[bool](p, fmt.Sprintf("Boolean(window.clicked = document.querySelector(%s))", quote(change)))
	p.click("dialog button", "Make "+next+" the leader")
	p.awaitText(".tiles", next)
	p.awaitText("#summary", "leader "+next)
	p.awaitText(".members tr.leader", next)
	if !read[bool](p, "window.clicked.isConnected") {
		t.Error("an update of the table replaced a button, which drops its focus")
	}
	if leader := c.Nodes[c.Leader()].ID; leader != next {
		t.Errorf("leader = %s, want %s", leader, next)
	}
}

// Every client-controlled field contains HTML and scripts.
func TestPageEscapesClientInput(t *testing.T) {
	c := start(t)
	const attack = `<img src=x onerror="window.attacked=1"><script>window.attacked=1</script>`
	r := lease.AcquireRequest{
		Key:        attack,
		Owner:      "o" + attack,
		TTL:        time.Hour,
		Attributes: map[string]string{"a" + attack: "v" + attack},
	}
	c.release(c.acquire(r))
	r.Owner = "p" + attack
	c.acquire(r)
	c.waits(r.Key, "w"+attack, time.Hour)
	c.release(c.hold("<img src=x onerror=window.attacked=1>", "o")) // the search below offers this free key
	p := open(t, c.urls[0], desktop())
	p.awaitText(".by-key .key", attack)
	p.awaitText(".by-key .owner", "p"+attack)
	p.click(".by-key .key", attack)
	p.awaitText("#details h2", attack)
	p.awaitText("#details .facts", "v"+attack)
	p.awaitText("#details .queue", "w"+attack)
	p.awaitText("#details .epochs", "o"+attack)
	p.click("#details button", "Evict…")
	p.awaitText("dialog", "p"+attack)
	p.click("dialog button", "Cancel")
	for _, view := range []string{
		"#/activity?events=all",
		"#/leases?by=owners",
		"#/leases?by=prefixes",
		"#/leases?find=%3Cimg%20src=x%20onerror=window.attacked=1%3E",
	} {
		p.goTo(view)
		p.awaitText("main", "<img")
	}
	if read[bool](p, "'attacked' in window || document.querySelector('img[src=x], body script') !== null") {
		t.Error("client input was interpreted as HTML")
	}
}
