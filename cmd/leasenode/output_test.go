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
	for _, char := range testsize.Pick(quotetest.Deceptive(), []string{"\u202e", "\U000e0041"}) {
		key, owner := "k"+char+"1", "o"+char+"1"
		i := invocation{cluster: clusterEchoing(char, key, owner), env: []string{"LEASENODE_LITERAL=true"}} // for U+FEFF
		for _, args := range commandsEchoing(t, char, key, owner) {
			covered[args[0]] = true
			checkEscapedOutput(t, i, args)
		}

		// Decoding the JSON restores the original text.
		var r recordJSON
		assert.NoError(t, json.Unmarshal([]byte(i.run("get", key, "-o", "json").stdout), &r))
		assert.Equal(t, key, r.Key)
		assert.Equal(t, owner, r.Owner)
		assert.Equal(t, char, r.Attributes["a"+char])
	}
	for _, command := range (&app{output: newChoice("table", "json")}).rootCommand().Commands() {
		if !covered[command.Name()] {
			t.Errorf("%s is not covered", command.Name())
		}
	}
}

// checkEscapedOutput runs a command in both output formats.
func checkEscapedOutput(t *testing.T, i invocation, args []string) {
	t.Helper()
	for _, outputFlags := range [][]string{{}, {"-o", "json"}} {
		got := i.run(append(outputFlags, args...)...)
		printed := got.stdout + got.stderr
		assert.Empty(t, quotetest.Raw(printed), "%q printed a raw character in %q", args, printed)
		if strings.Contains(got.stdout, "}\n{") {
			continue // a stream of objects is not one JSON value
		}
		wantJSON := len(outputFlags) > 0
		assert.Equal(t, wantJSON, json.Valid([]byte(got.stdout)), "%q: whether %q is JSON", args, got.stdout)
	}
}

// clusterEchoing returns a cluster with char in its addresses, waiters, events and errors.
func clusterEchoing(char, key, owner string) fakeCluster {
	store, _ := pausedStore()
	record := lease.Record{Key: key, Owner: owner, Attributes: map[string]string{char: char}}
	event := lease.Event{Kind: lease.Acquired, Index: 1, Record: record}
	status := twoOfThree()
	status.Members[0].PeerAddr = char
	status.Pending = []client.Member{{ID: "n4", PeerAddr: char, APIAddr: char}}
	return fakeCluster{
		Store:   store,
		status:  status,
		waiters: []lease.Waiter{{Position: 1, Owner: owner}},
		Watcher: fakeWatch{
			updates: []lease.WatchUpdate{{Events: []lease.Event{event}}},
			err:     &lease.InvalidError{Problem: char},
		},
	}
}

// commandsEchoing returns command lines that could print char, in a result or in an error. Their order matters:
// key is free at first, then held by owner, and then released.
func commandsEchoing(t *testing.T, char, key, owner string) [][]string {
	otherOwnerFlags := []string{"--owner", "p" + char, "--epoch", "1"}
	ownerFlags := []string{"--owner", owner, "--epoch", "1"}
	return [][]string{
		{"get", key},
		{"policy", "check", key},
		{"acquire", key, "--owner", owner, "--attr", "a" + char + "=" + char},
		{"acquire", key, "--owner", "p" + char},
		{"acquire", key, "--owner", "p" + char, "--wait", "1ms"},
		{"get", key},
		{"list"},
		append([]string{"renew", key}, otherOwnerFlags...),
		append([]string{"release", key}, otherOwnerFlags...),
		append([]string{"release", key, "--owner-has-stopped"}, otherOwnerFlags...),
		append([]string{"forget", key}, otherOwnerFlags...),
		append([]string{"renew", key}, ownerFlags...),
		append([]string{"forget", key}, ownerFlags...),
		append([]string{"release", key, "--owner-has-stopped", "--to", "x" + char}, ownerFlags...),
		append([]string{"release", key}, ownerFlags...),
		{"lock", key, "--owner", owner, "--wait", "0s", "--", "true"},
		{"lock", key, "--", "no-such-" + char},
		append([]string{"release", key, "--owner-has-stopped"}, ownerFlags...),
		{"history"},
		{"watch"},
		{"watch", "--after", char},
		{"waiters", key},
		{"sessions"},
		{"acquire", "replicas/s/AAAAAAAAAA", "--owner", owner, "--attr", `report={"address":"` + char + `"}`},
		{"service", "status", "s"},
		{"service", "status", char},
		{"service", "move", "s/k", "--to", "x" + char},
		{"proxy", "--service", char, "--listen", char, "--key", char},
		{"database", "export", key, char, "--sqlite", char},
		{"init", "--timeout", "10ms"},
		{"kubernetes", "setup", char, "--replicas", char},
		{"status"},
		{"health"},
		{"settings", "set", "s" + char + "=1"},
		{"evict", key, "--epoch", "9", "--by", char},
		{"retire", key, "k" + char, "--by", char},
		{"backup", "inspect", "no-such-" + char},
		{"member", "list"},
		{"member", "remove", char},
		{"check", "no-such-" + char},
		{"dev-node", "--id", char, "--data-dir", "d", "--peer-addr", char, "--api-addr", char, "--cluster", char},
		{"get", key + "\x1b[2J"},
		{"get", key + "\xff"},
		{"nonsense" + char},
		{"get", key, "--" + char},
		{"list", "--endpoints", char},
		{"bench", "--op", char},
		{"serve", "--id", char, "--data-dir", "d", "--peer-addr", char, "--api-addr", char, "--cluster", char},
		{"dev", "restart", char, "--data-dir", t.TempDir()},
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
