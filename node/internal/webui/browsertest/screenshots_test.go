package browsertest

import (
	"flag"
	"path/filepath"
	"testing"
	"time"

	"github.com/leasenode/leasenode/holder/ondemand"
	"github.com/leasenode/leasenode/lease"
)

var screenshots = flag.String("screenshots", "", "directory for screenshots of each view")

// TestScreenshots captures each view with sample data.
func TestScreenshots(t *testing.T) {
	if *screenshots == "" {
		t.Skip("without -screenshots DIR")
	}
	c := start(t)
	c.populate()
	for _, owner := range []string{"ctl-03", "ctl-01", "ctl-02"} {
		c.release(c.acquire(lease.AcquireRequest{Key: "leader/reports", Owner: owner, TTL: time.Minute}))
	}
	held := c.acquire(lease.AcquireRequest{Key: "leader/reports", Owner: "ctl-01", TTL: 10 * time.Minute, Attributes: map[string]string{"addr": "10.4.3.10:8443", "version": "2.14.1"}})
	attach(t, c.c, held, 10*time.Minute)
	c.waits("leader/reports", "ctl-02", time.Minute)
	c.waits("leader/reports", "ctl-03", time.Minute)
	c.startReplica("notes", "web-1", "acme", "globex", "initech")
	c.startReplica("notes", "web-2", "contoso", "northwind", "wonka")
	c.startReplica("notes", "web-3", "fabrikam").SetMode(ondemand.ModeCordoned)
	c.startReplica("rooms", "chat-1", "lobby", "support")
	url := c.urls[c.follower()]
	for _, s := range []screen{desktop(), phone(), desktop().dark(), phone().dark()} {
		t.Run(s.name+"-"+s.scheme, func(t *testing.T) { showAll(open(t, url, s), s.name+"-"+s.scheme+".png") })
	}
}

// showAll saves a screenshot of each view, with suffix in its file name.
func showAll(p *page, suffix string) {
	for _, view := range []struct{ name, address, ready string }{
		{"leases", "#/leases", "cameras/"},
		{"prefixes", "#/leases?by=prefixes", "search/"},
		{"owners", "#/leases?by=owners", "orders-1"},
		{"details", "#/leases?key=leader%2Freports", "ctl-03"},
		{"activity", "#/activity", "handed off"},
		{"events", "#/activity?events=all", "granted"},
		{"sessions", "#/sessions", "ctl-01"},
		{"services", "#/services", "taking no tenants"},
		{"cluster", "#/cluster", "n3"},
	} {
		p.goTo(view.address)
		p.awaitText("body", view.ready)
		p.await("nothing is being read", "!document.body.innerText.includes('loading') && !document.body.innerText.includes('Loading')")
		p.screenshot(filepath.Join(*screenshots, view.name+"-"+suffix))
	}
}
