package main

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder/ondemand"
	"github.com/leasenode/leasenode/internal/test/polltest"
)

func TestServiceShowsAndMovesATenant(t *testing.T) {
	s := newNotesService(t)
	require.Contains(t, s.run("service", "status", "tenants").stderr, "has no replica")
	from := s.startProxy()
	require.Equal(t, "200 a", from.note("a"))
	to := s.startProxy()
	awaitKeys := func(want map[string]int) {
		polltest.Eventually(t, waitTimeout, "the status", func() bool {
			var status serviceJSON
			require.NoError(t, json.Unmarshal([]byte(s.succeed("service", "status", "tenants", "-o", "json").stdout), &status))
			matching := 0
			for _, r := range status.Replicas {
				if keys, known := want[r.Address]; known && keys == r.Keys && r.Health == "healthy" && !r.Leads {
					matching++
				}
			}
			return matching == len(want) && len(status.Replicas) == len(want)
		})
	}
	awaitKeys(map[string]int{from.url: 1, to.url: 0})

	refused := s.run("service", "move", "tenants/k", "--to", "127.0.0.1:1")
	require.Equal(t, exitFailed, refused.code)
	require.Regexp(t, "was not moved: no replica has the address.*service status tenants", refused.stderr)

	invalid := s.run("service", "move", "tenants/"+strings.Repeat("k", 600), "--to", to.url)
	require.Equal(t, exitUsage, invalid.code)
	require.Equal(t, "leasenode: key has 608 bytes: it must be at most 512 bytes\n", invalid.stderr)

	var moved movedJSON
	result := s.succeed("service", "move", "tenants/k", "--to", strings.TrimPrefix(to.url, "http://"), "-o", "json")
	require.NoError(t, json.Unmarshal([]byte(result.stdout), &moved))
	require.Equal(t, movedJSON{Key: "tenants/k", From: from.url, To: to.url, Epoch: 2}, moved)
	require.Equal(t, "200 ab", from.note("b"))
	require.NotNil(t, to.database.Load(), "the target has served the request")
	awaitKeys(map[string]int{from.url: 0, to.url: 1})
}

func TestReplicaRow(t *testing.T) {
	peer := ondemand.Peer{Owner: "o", Address: "a", Status: `{"health":"healthy"}`}
	for want, r := range map[string]ondemand.ReplicaInfo{
		"a|leader|healthy|0|0|-|o":                   {Peer: peer, Accepting: true, Leads: "web/main"},
		"a|replica|healthy|5|0|in 2s|o":              {Peer: peer, Accepting: true, Priority: 5, FailbackDue: true, FailbackIn: 1100e6},
		"a|replica|healthy|5|0|due|o":                {Peer: peer, Accepting: true, Priority: 5, FailbackDue: true},
		"a|replica|stopping|5 (suspended)|0|-|o":     {Peer: peer, Draining: true, Priority: 5, Suspended: true},
		"a|replica|failing to start keys|0|0|-|o":    {Peer: peer, Accepting: true, Suspect: true},
		"-|replica|taking no keys|0|0|-|o":           {Peer: ondemand.Peer{Owner: "o", Status: "its own"}},
		"-|replica|unhealthy: store is down|0|0|-|o": {Peer: ondemand.Peer{Owner: "o", Status: `{"health":"unhealthy: store\tis\ndown"}`}},
	} {
		require.Equal(t, want, strings.Join(replicaRow(r, 0), "|"))
	}
}
