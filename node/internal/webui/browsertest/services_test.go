package browsertest

import (
	"context"
	"testing"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/ondemand"
	"github.com/leasenode/leasenode/lease"
)

// startReplica starts a replica that owns the tenants, as a proxy does.
func (c cluster) startReplica(service, owner string, tenants ...string) *ondemand.Replica[struct{}] {
	c.T.Helper()
	replica, err := ondemand.New(c.c, ondemand.Config[struct{}]{
		Service:   service,
		Address:   "http://" + owner + ":8080",
		Holder:    holder.Config{Owner: owner, TTL: time.Minute},
		NoBalance: true,
	})
	if err != nil {
		c.T.Fatal(err)
	}
	c.T.Cleanup(func() { _ = replica.Shutdown(context.Background()) })
	for _, tenant := range tenants {
		route, err := replica.Claim(c.T.Context(), service+"/"+tenant)
		if err != nil {
			c.T.Fatal(err)
		}
		route.Done()
	}
	return replica
}

func TestServicesViewLeadsToRecentOwners(t *testing.T) {
	const rows = ".by-replica .row"
	c := start(t)
	p := open(t, c.urls[0]+"#/services", desktop())
	p.awaitText(".empty", "No services")

	c.acquire(lease.AcquireRequest{Key: "replicas/notes/quarantine/x", Owner: "quarantine", TTL: time.Hour})
	leaving := c.startReplica("notes", "web-1", "acme", "globex")
	c.startReplica("notes", "web-2")
	c.startReplica("rooms", "chat-1", "lobby")
	p.awaitText(".count", "2 services, 3 replicas, 3 tenants")
	p.awaitText(rows, "notes\nweb-1\n2\nserving\nhttp://web-1:8080")
	p.awaitText(rows, "web-2\n0\nserving")

	// A user who may read only one service enters its prefix.
	p.goTo("#/services?prefix=notes%2F")
	p.awaitText(".count", "1 service, 2 replicas, 2 tenants")

	leaving.SetMode(ondemand.ModeCordoned)
	p.awaitText(rows, "web-1\n2\ntaking no tenants")
	if err := leaving.SetStatus(`{"health": "unhealthy: store"}`); err != nil {
		t.Fatal(err)
	}
	p.awaitText(rows, "web-1\n2\nunhealthy: store")
	if err := leaving.Shutdown(t.Context()); err != nil {
		t.Fatal(err)
	}
	p.awaitText(".count", "1 service, 1 replica, 2 tenants")

	p.click(rows, "web-2")
	p.click(".by-key .key", "notes/acme")
	p.awaitText(".epochs tbody tr:nth-child(1)", "web-2")
	p.awaitText(".epochs tbody tr:nth-child(2)", "web-1")
}

// A proxy releases a tenant that is evicted, as by "leasenode database import".
func TestRecentOwnersShowAnEvictionBeforeARelease(t *testing.T) {
	c := start(t)
	held := c.acquire(lease.AcquireRequest{Key: "acme", Owner: "web-1", TTL: time.Hour})
	if _, err := c.c.Evict(t.Context(), lease.EvictRequest{Key: held.Key, Epoch: held.Epoch, By: "alice"}); err != nil {
		t.Fatal(err)
	}
	c.release(held)

	p := open(t, c.urls[0]+"#/leases?key=acme", desktop())
	p.awaitText(".epochs", "evicted by alice")
}

func TestServicesViewShowsFailingAndGoneReplicas(t *testing.T) {
	const degradedRows = ".by-replica .row.degraded"
	c := start(t)
	membership := c.acquire(lease.AcquireRequest{
		Key:        "replicas/notes/web-1",
		Owner:      "web-1",
		TTL:        time.Hour,
		Attributes: map[string]string{"report": `{"accepting": true, "suspect": true, "priority": 2, "failing": true}`},
	})
	p := open(t, c.urls[0]+"#/services", desktop())
	p.awaitText(degradedRows, "web-1\n0\nfailing to start tenants, priority 2 suspended")

	c.release(membership)
	p.awaitText(degradedRows, "web-1\n0\ngone")
	p.awaitText(".empty", "No services")
}
