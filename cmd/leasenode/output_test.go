package main

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/test/quotetest"
	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/lease"
)

// TestOutputEscapesInvisibleCharacters checks that no command prints invisible characters, and that -o json has
// them escaped.
func TestOutputEscapesInvisibleCharacters(t *testing.T) {
	covered := map[string]bool{"guard": true, "version": true, "cert": true} // these do not echo their input
	// Package quote tests every character. This test covers every command.
	for _, d := range testsize.Pick(quotetest.Deceptive(), []string{"\u202e", "\U000e0041"}) {
		key, owner := "k"+d+"1", "o"+d+"1"
		store, _ := pausedStore()
		event := lease.Event{Kind: lease.Acquired, Index: 1, Record: lease.Record{Key: key, Owner: owner, Attributes: map[string]string{d: d}}}
		status := twoOfThree()
		status.Members[0].PeerAddr = d
		status.Pending = []client.Member{{ID: "n4", PeerAddr: d, APIAddr: d}}
		i := invocation{cluster: fakeCluster{Store: store, status: status, waiters: []lease.Waiter{{Position: 1, Owner: owner}}, Watcher: fakeWatch{updates: []lease.WatchUpdate{{Events: []lease.Event{event}}}, err: &lease.InvalidError{Problem: d}}}}
		otherOwnerFlags := []string{"--owner", "p" + d, "--epoch", "1"}
		ownerFlags := []string{"--owner", owner, "--epoch", "1"}
		for _, args := range [][]string{
			{"get", key},
			{"policy", "check", key},
			{"acquire", key, "--owner", owner, "--attr", "a" + d + "=" + d},
			{"acquire", key, "--owner", "p" + d},
			{"acquire", key, "--owner", "p" + d, "--wait", "1ms"},
			{"get", key},
			{"list"},
			append([]string{"renew", key}, otherOwnerFlags...),
			append([]string{"release", key}, otherOwnerFlags...),
			append([]string{"release", key, "--owner-has-stopped"}, otherOwnerFlags...),
			append([]string{"forget", key}, otherOwnerFlags...),
			append([]string{"renew", key}, ownerFlags...),
			append([]string{"forget", key}, ownerFlags...),
			append([]string{"release", key, "--owner-has-stopped", "--to", "x" + d}, ownerFlags...),
			append([]string{"release", key}, ownerFlags...),
			{"lock", key, "--owner", owner, "--wait", "0s", "--", "true"},
			{"lock", key, "--", "no-such-" + d},
			append([]string{"release", key, "--owner-has-stopped"}, ownerFlags...),
			{"history"},
			{"watch"},
			{"watch", "--after", d},
			{"waiters", key},
			{"sessions"},
			{"proxy", "--service", d, "--listen", d, "--key", d},
			{"database", "export", key, d, "--sqlite", d},
			{"supervise", "--", "no-such-" + d},
			{"init"},
			{"kubernetes", "setup", d, "--replicas", d},
			{"status"},
			{"health"},
			{"settings", "set", "s" + d + "=1"},
			{"evict", key, "--epoch", "9", "--by", d},
			{"retire", key, "k" + d, "--by", d},
			{"backup", "inspect", "no-such-" + d},
			{"member", "list"},
			{"member", "remove", d},
			{"check", "no-such-" + d},
			{"dev-node", "--id", d, "--data-dir", "d", "--peer-addr", d, "--api-addr", d, "--cluster", d},
			{"get", key + "\x1b[2J"},
			{"get", key + "\xff"},
			{"nonsense" + d},
			{"get", key, "--" + d},
			{"list", "--endpoints", d},
			{"bench", "--op", d},
			{"serve", "--id", d, "--data-dir", "d", "--peer-addr", d, "--api-addr", d, "--cluster", d},
			{"dev", "restart", d, "--data-dir", t.TempDir()},
		} {
			covered[args[0]] = true
			for _, outputFlags := range [][]string{{}, {"-o", "json"}} {
				got := i.run(append(outputFlags, args...)...)
				if r := quotetest.Raw(got.stdout + got.stderr); r != "" {
					t.Errorf("%q: %q is raw in %q", args, r, got.stdout+got.stderr)
				}
				if json.Valid([]byte(got.stdout)) == (len(outputFlags) == 0) && !strings.Contains(got.stdout, "}\n{") {
					t.Errorf("%q %v printed %q, want JSON exactly when it is requested", args, outputFlags, got.stdout)
				}
			}
		}
		var r recordJSON
		if err := json.Unmarshal([]byte(i.run("get", key, "-o", "json").stdout), &r); err != nil || r.Key != key || r.Owner != owner || r.Attributes["a"+d] != d {
			t.Errorf("get %q = %v, %+v, want the original key, owner and attributes", key, err, r)
		}
	}
	for _, command := range (&app{output: newChoice("table", "json")}).rootCommand().Commands() {
		if !covered[command.Name()] {
			t.Errorf("%s is not covered", command.Name())
		}
	}
}

func TestAttributesText(t *testing.T) {
	for in, want := range map[string]string{"": "", "a=b": `"a=b"=v`, "a": "a=v", "a b": `"a b"=v`} {
		attrs := map[string]string{in: "v"}
		if in == "" {
			attrs = nil
		}
		assert.Equal(t, want, attributesText(attrs), "attributes")
	}
	assert.Equal(t, `a="1, b=2", c=x=y, d=""`, attributesText(map[string]string{"a": "1, b=2", "c": "x=y", "d": ""}), "attributes")
}
