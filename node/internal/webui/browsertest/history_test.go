package browsertest

import (
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/chromedp/chromedp"

	"github.com/leasenode/leasenode/lease"
)

// scrolled is the element in which the current view scrolls.
const scrolled = "document.querySelector('.table, .cluster')"

// scrollTo scrolls the view as soon as it is long enough.
func (p *page) scrollTo(top int) {
	p.t.Helper()
	p.await("the view scrolls", fmt.Sprintf("(%s.scrollTop = %d, %[1]s.scrollTop === %[2]d)", scrolled, top))
	p.awaitFrames()
}

// awaitFrames waits until the page has drawn what it has scheduled.
func (p *page) awaitFrames() {
	p.t.Helper()
	read[bool](p, "new Promise((done) => requestAnimationFrame(() => requestAnimationFrame(() => done(true))))")
}

// traverse moves through the history by a number of steps, which is negative for Back.
func (p *page) traverse(steps int) {
	p.t.Helper()
	read[bool](p, fmt.Sprintf(
		"new Promise((done) => { addEventListener('hashchange', () => done(true), {once: true}); history.go(%d); })", steps))
	p.awaitFrames()
}

func (p *page) awaitPosition(top int) {
	p.t.Helper()
	p.await(fmt.Sprintf("the view is scrolled to %d", top), fmt.Sprintf("%s?.scrollTop === %d", scrolled, top))
}

// Each history entry has its own position, however the user has left it.
func TestBackRestoresThePosition(t *testing.T) {
	const keys, workers = 600, 20
	c := start(t)
	var granting sync.WaitGroup
	for first := range workers {
		granting.Go(func() {
			for i := first; i < keys; i += workers {
				c.acquire(lease.AcquireRequest{Key: fmt.Sprintf("jobs/%03d", i), Owner: fmt.Sprintf("w%03d", i), TTL: time.Hour})
			}
		})
	}
	granting.Wait()
	p := open(t, c.urls[0], desktop())
	run := func(name string, test func()) {
		t.Run(name, func(sub *testing.T) {
			p.t = sub
			defer func() { p.t = t }()
			p.goTo("#/activity")
			p.load("#/leases")
			p.awaitText(".count", "600 leases")
			p.scrollTo(5000)
			test()
		})
	}

	run("filter", func() {
		p.click(".choice-bar label", "All")
		p.awaitPosition(0)
		p.awaitText(".by-key", "jobs/000")
		p.scrollTo(900)
		p.click(".choice-bar label", "Expiring")
		p.traverse(-2)
		p.awaitPosition(5000)
		p.traverse(1)
		p.awaitPosition(900)
	})
	run("prefix", func() {
		p.do("go to the prefix", chromedp.Focus("#prefix"))
		p.press("jobs/1" + enterKey)
		p.awaitText(".count", "100 leases")
		p.traverse(-1)
		p.awaitPosition(5000)
	})
	run("two steps", func() {
		p.click(".choice-bar label", "Owners")
		p.click(".by-group .group", "w003")
		p.awaitTexts(".rows .key", "jobs/003")
		p.traverse(-1)
		p.traverse(-1)
		p.awaitPosition(5000)
	})
	run("open key", func() {
		p.click(".by-key .key", "jobs/175")
		p.awaitText(".now", "w175")
		p.awaitPosition(5000)
		p.scrollTo(9000)
		p.click("#views a", "Activity")
		p.traverse(-1)
		p.awaitPosition(9000)
		p.awaitText(".now", "w175")
		p.press(escapeKey)
		p.await("the details are closed", "document.querySelector('#details').hidden")
		p.awaitFrames()
		p.awaitPosition(9000)
	})
	run("link to a key", func() {
		p.goTo("#/leases?key=jobs%2F500")
		p.awaitText(".by-key [aria-selected=true]", "jobs/500")
	})
	run("cluster", func() {
		p.do("resize", chromedp.EmulateViewport(phone().width, 500))
		p.click("#views a", "Cluster")
		p.awaitText(".cluster", "max-keys")
		p.scrollTo(200)
		p.click("#views a", "Leases")
		p.traverse(-1)
		p.awaitPosition(200)
	})
	run("phone", func() { // the details cover the list
		p.do("resize", chromedp.EmulateViewport(phone().width, phone().height))
		p.awaitFrames()
		p.scrollTo(5000)
		p.click(".by-key .row:nth-child(10) .key", "jobs/")
		p.awaitText(".now", "holds the lease")
		p.click("#details button", "×")
		p.await("the details are closed", "document.querySelector('#details').hidden")
		p.awaitFrames()
		p.awaitPosition(5000)
	})
}
