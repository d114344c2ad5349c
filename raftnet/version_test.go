package raftnet_test

import (
	"errors"
	"fmt"
	"math"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/test/mutants"
	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/raftnet"
)

// Each log entry needs a certain version of the entry format, and fsm.EntryVersion is the newest that this build can
// apply. An entry that the nodes cannot apply would stop them all, so the leader must never put one in the log.

// The leader rejects a restore from a newer version, and an unknown operation. A follower leaves that to the leader.
func TestUnsupportedOperationIsRejected(t *testing.T) {
	withIdleCluster(t, 3, func(t *testing.T, _ *cluster, l *member, followers []*member) {
		settings := fsm.DefaultSettings()
		settings.EntryVersion = fsm.EntryVersion + 1
		begin := fsm.RestoreStep{ID: "r", Begin: &fsm.RestoreBegin{BaseEpoch: 1, Settings: settings}}
		_, err := l.Restore(t.Context(), fsm.EncodeRestoreStep(begin))
		if _, ok := errors.AsType[*lease.NotSupportedError](err); !ok {
			t.Fatalf("Restore(newer version) = %v, want a NotSupportedError", err)
		}
		mutations := []protocol.Mutation{{Op: math.MaxInt8, Key: "k"}}
		_, err = l.Propose(t.Context(), mutations)
		if _, ok := errors.AsType[*lease.NotSupportedError](err); !ok {
			t.Errorf("Propose(unknown operation) on the leader = %v, want a NotSupportedError", err)
		}
		if _, err := followers[0].Propose(t.Context(), mutations); !errors.Is(err, lease.ErrUnavailable) {
			t.Errorf("Propose(unknown operation) on a follower = %v, want ErrUnavailable", err)
		}
	})
}

// A new leader first commits an "opening" entry, which carries the settings. Here those are of a newer version, so the
// entry could not be decoded. The node must win its election (Elected), but never begin to serve (IsLeader).
func TestUndecodableEntryIsNotProposed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := openClusterWith(t, 1, func(cfg *raftnet.Config) { cfg.Settings.EntryVersion = fsm.EntryVersion + 1 })
		defer c.close()
		time.Sleep(5 * time.Second)
		// The cluster fails the test if the state machine receives the entry.
		if m := c.members[0]; !m.Elected() || m.IsLeader() {
			t.Errorf("elected: %v, term opened: %v; want true, false", m.Elected(), m.IsLeader())
		}
	})
}

// TestNextEntryVersion tests the upgrade to an entry version that does not exist yet. It builds this package from
// edited sources, which pretend that the next version introduces evict and the setting retire-after-ms. It then runs
// the tests in testdata/nextversion_test.go.
func TestNextEntryVersion(t *testing.T) {
	testsize.Full(t, "compiles another version of the package")
	overlay := nextVersionOverlay(t)
	args := []string{"test", "-overlay", overlay, "-vet=off", "-count=1", "-v", "-run=^TestNextVersion", "."}
	out, err := exec.CommandContext(t.Context(), "go", args...).CombinedOutput()
	require.NoError(t, err, "go test with the next entry version:\n%s", out)
	require.Contains(t, string(out), "--- PASS")
}

// nextVersionOverlay edits copies of the source files, and returns the file for "go test -overlay".
func nextVersionOverlay(t *testing.T) string {
	tests, err := os.ReadFile("testdata/nextversion_test.go")
	require.NoError(t, err)
	self, err := os.ReadFile("version_test.go")
	require.NoError(t, err)
	root, err := filepath.Abs("..")
	require.NoError(t, err)
	const constant, lookup = "const EntryVersion = %d", "func OperationVersion(op lease.Op) uint64 {"
	next := mutants.Mutant{Name: "next-version", Edits: []mutants.Edit{
		{
			// Raise the version.
			File: "fsm/command.go",
			Old:  fmt.Sprintf(constant, fsm.EntryVersion),
			New:  fmt.Sprintf(constant, fsm.EntryVersion+1),
		},
		{
			// Make evict require it.
			File: "fsm/command.go",
			Old:  lookup,
			New:  lookup + "if op == lease.OpEvict { return EntryVersion }",
		},
		{
			// Make retire-after-ms require it.
			File: "internal/state/setting/setting.go",
			Old:  "maxRetireAfter.Milliseconds()), MinEntryVersion",
			New:  "maxRetireAfter.Milliseconds()), " + fmt.Sprint(fsm.EntryVersion+1),
		},
		{
			// Replace this file with the tests of that version.
			File: "raftnet/version_test.go",
			Old:  string(self),
			New:  string(tests),
		},
	}}
	overlay, err := next.Overlay(root, t.TempDir())
	require.NoError(t, err)
	return overlay
}
