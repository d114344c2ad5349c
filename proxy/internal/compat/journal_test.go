package compat_test

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/lease"
)

// Each server under test appends a line "REPLICA EDIT" to a shared file, the key's journal, for every edit that it
// serves. This file compares those journals with what the users were told, and with the leases in the cluster.

// A journal is the parsed content of such a file.
type journal struct {
	edits []string
	// replicas are those that served the edits, in order, without consecutive duplicates.
	replicas []string
}

func (j journal) lastReplica() string { return j.replicas[len(j.replicas)-1] }

// journal reads the journal of a key that has an acknowledged edit.
func (s *service) journal(key string) journal {
	text, err := os.ReadFile(filepath.Join(s.dataDir, key))
	require.NoError(s.t, err)
	var j journal
	for line := range strings.Lines(string(text)) {
		replica, edit, _ := strings.Cut(strings.TrimSpace(line), " ")
		j.edits = append(j.edits, edit)
		j.replicas = append(j.replicas, replica)
	}
	j.replicas = slices.Compact(j.replicas)
	return j
}

// checkJournals checks that no acknowledged edit is missing, and that each key had one replica at a
// time. For example, a key at epoch 2 has had two owners, so its journal may show the replicas a, b, but not a, b, a.
func (s *service) checkJournals() {
	edits, moves := 0, 0
	for key, acknowledged := range s.users.acknowledged {
		j := s.journal(key)
		edits += len(acknowledged)
		moves += len(j.replicas) - 1
		assert.Subset(s.t, j.edits, acknowledged, "acknowledged edits of %s", key)
		if s.app.sessions { // the key is a session in one server's memory, so it must never move
			assert.Len(s.t, j.replicas, 1, "replicas of session %s", key)
			continue
		}
		assert.Greater(s.t, len(j.replicas), 1, "%s never moved", key)
		assert.LessOrEqual(s.t, len(j.replicas), s.epoch(key), "%s changed replica within an epoch: %v", key, j.replicas)
	}
	assert.GreaterOrEqual(s.t, len(s.users.acknowledged), keyCount, "keys examined")
	s.t.Logf("examined %d edits, %d keys and %d moves", edits, len(s.users.acknowledged), moves)
}

// epoch returns how often a key's lease has been granted.
func (s *service) epoch(key string) (epoch int) {
	client := s.cluster.Dial()
	name := s.leasePrefix() + key
	s.cluster.Eventually("the lease "+name, func(ctx context.Context) bool {
		result, err := client.Get(ctx, lease.GetRequest{Key: name})
		epoch = int(result.Record.Epoch)
		return err == nil
	})
	return epoch
}

// checkNoLeaseMoved checks that every lease still has its first owner. It asks the cluster, because the users would not
// notice a move: replicas that balance their load give away idle keys first.
func (s *service) checkNoLeaseMoved() {
	client := s.cluster.Dial()
	var results []lease.Result
	s.cluster.Eventually("the list of leases", func(ctx context.Context) bool {
		page, err := client.List(ctx, lease.ListRequest{Prefix: s.leasePrefix()})
		results = page.Results
		return err == nil
	})
	assert.GreaterOrEqual(s.t, len(results), keyCount, "leases examined")
	for _, result := range results {
		record := result.Record
		assert.NotEmpty(s.t, record.Owner, "owner of %s", record.Key)
		assert.EqualValues(s.t, 1, record.Epoch, "epoch of %s", record.Key)
	}
}

func (s *service) leasePrefix() string {
	return find(s.t, `--service (\S+)`, s.command) + "/"
}
