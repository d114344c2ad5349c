package main

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
)

// TestReleaseRequiresConfirmation checks that a release without a confirmation changes
// nothing, and that its message says why and what to do.
func TestReleaseRequiresConfirmation(t *testing.T) {
	const unconfirmed = `leasenode: "k" was not released: if its owner is still running, the key could have two owners; ` +
		`add --owner-has-stopped to confirm that it has stopped, ` +
		`or revoke the lease safely with leasenode evict k --epoch 1 (see "leasenode release --help")` + "\n"
	for args, want := range map[string]string{
		"release k --owner o --epoch 1":                           unconfirmed,
		"release k --owner o --epoch 1 --owner-has-stopped=false": unconfirmed,
		"release k --owner o --epoch 1 --to p":                    unconfirmed,
		"release k --owner o --epoch 0":                           "leasenode: epoch 0 is out of range: it must be 1 to 9223372036854775807\n",
	} {
		store, _ := pausedStore()
		i := invocation{cluster: fakeCluster{Store: store}, env: []string{"LEASENODE_OWNER_HAS_STOPPED=true"}}
		i.run("acquire", "k", "--owner", "o", "--ttl", "1m")
		assert.Equal(t, outcome{exitUsage, "", want}, i.run(strings.Fields(args)...), args)
		got := i.run(append(strings.Fields(args), "-o", "json")...)
		assert.Equal(t, exitUsage, got.code, args+": code")
		if !strings.HasPrefix(got.stdout, `{"error":{"reason":"INVALID","message":"`) || !strings.HasSuffix(got.stdout, `,"record":null}}`+"\n") {
			t.Errorf("%s printed %s, want an INVALID error without a record", args, got.stdout)
		}
		assert.Contains(t, i.run("get", "k").stdout, "held, 1m left", args+": the lease")
	}
}
