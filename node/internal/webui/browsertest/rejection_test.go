package browsertest

import (
	"testing"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// The page recovers without a reload, and well before the minute after which it repeats a denied request anyway.
func TestPageRecoversFromARejection(t *testing.T) {
	chromium(t)
	addr, store, policyFile := startWithPolicy(t)
	granted, err := store.Acquire(t.Context(), lease.AcquireRequest{Key: "payroll/1", Owner: "worker-1", TTL: time.Hour})
	if err != nil {
		t.Fatal(err)
	}
	attach(t, store, granted.Record, time.Hour)
	p := open(t, "https://"+addr+"/", desktop())
	withoutToken := []string{digest(auditorToken), digest("its successor")}
	withoutPermission := []string{`[read], keys: ["*"]`, `[read], keys: ["orders/*"]`}

	for _, tt := range []struct {
		name, view, rejection, data string
		change                      []string
	}{
		{"token", "leases", "rejected your token", "worker-1", withoutToken},
		{"permission", "sessions", "does not have permission", "worker-1", withoutPermission},
		{"settings", "cluster", "rejected your token", "max-keys", withoutToken},
	} {
		t.Run(tt.name, func(sub *testing.T) {
			p.t = sub
			defer func() { p.t = t }()
			p.enterToken(auditorToken)
			p.goTo("#/" + tt.view)
			p.awaitText("#view", tt.data)
			writePolicy(sub, policyFile, tt.change...)
			p.awaitText("#trouble", tt.rejection)
			p.awaitText("#trouble button", "Enter token…")

			began := time.Now()
			writePolicy(sub, policyFile)
			p.awaitText("#view", tt.data)
			p.await("the banner is gone", "document.querySelector('#trouble').innerText === ''")
			if took := time.Since(began); took > 45*time.Second {
				sub.Errorf("the page recovered after %v", took)
			}
		})
	}
}
