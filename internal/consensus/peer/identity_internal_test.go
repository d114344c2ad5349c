package peer

import (
	"errors"
	"os"
	"runtime"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/polltest"
)

// A directory in the place of the temporary file makes writes fail. A failed change must not count as stored, or
// repeating it would write nothing.
func TestIdentityWriteIsRetried(t *testing.T) {
	members := InitialMembership(Table{{ID: "n1"}, {ID: "n2"}})
	for name, change := range map[string]func(*Identity) error{
		"join":       func(i *Identity) error { return i.Join(members, i.Settings) },
		"joined":     (*Identity).SetJoined,
		"membership": func(i *Identity) error { return i.update(members) },
		"last start": func(i *Identity) error { return i.setLastStart("n2", LastStart{StartCount: 2}) },
		"progress":   func(i *Identity) error { return i.checkpoint(7) },
	} {
		t.Run(name, func(t *testing.T) {
			identity, err := OpenIdentity(t.TempDir(), "n1")
			require.NoError(t, err)
			before := readFile(t, identity.path)
			obstacle := identity.path + ".new"
			require.NoError(t, os.Mkdir(obstacle, 0o700))
			require.Error(t, change(identity))
			require.Error(t, change(identity), "the second attempt")

			require.NoError(t, os.Remove(obstacle))
			require.NoError(t, change(identity))
			want, err := identity.encode()
			require.NoError(t, err)
			require.NotEqual(t, before, string(want))
			require.Equal(t, string(want), readFile(t, identity.path))
		})
	}
}

// A write can fail after it has replaced the file, in the sync of the directory. The previous contents then no longer
// count as stored either.
func TestIdentityIsRewrittenAfterAWriteWithUnknownOutcome(t *testing.T) {
	identity, err := OpenIdentity(t.TempDir(), "n1")
	require.NoError(t, err)
	before := readFile(t, identity.path)
	write := identity.write
	identity.write = func(path string, data []byte, mode os.FileMode) error {
		return errors.Join(write(path, data, mode), errors.New("cannot sync the directory"))
	}
	require.Error(t, identity.checkpoint(7))

	identity.write = write
	require.NoError(t, identity.save())
	require.Equal(t, before, readFile(t, identity.path))
}

// Handshakes are handled concurrently, so an older value can arrive after a newer one. It must not replace that.
func TestIdentityKeepsNewerValues(t *testing.T) {
	identity, err := OpenIdentity(t.TempDir(), "n1")
	require.NoError(t, err)
	later := LastStart{StartCount: 3, ProcessNonce: "c"}
	require.NoError(t, identity.setLastStart("n2", later))
	require.NoError(t, identity.setLastStart("n2", LastStart{StartCount: 2, ProcessNonce: "b"}))
	identity.noteFork("n2", Handshake{StartCount: 2, ProcessNonce: "b"}) // an ancestor of the intact directory
	require.Equal(t, later, identity.lastStart("n2"))

	require.NoError(t, errors.Join(identity.checkpoint(7), identity.checkpoint(6)))
	require.EqualValues(t, 7, identity.progress())

	// Membership 3 is stored while membership 2 waits for its turn.
	identity.writing.Lock()
	done := make(chan error, 1)
	go func() { done <- identity.update(Membership{Index: 2}) }()
	polltest.Eventually(t, polltest.Limit(), "the update waits", func() bool {
		stacks := make([]byte, 1<<20)
		return strings.Contains(string(stacks[:runtime.Stack(stacks, true)]), "(*Identity).change(")
	})
	identity.mu.Lock()
	identity.Membership.Index = 3
	identity.mu.Unlock()
	identity.writing.Unlock()
	require.NoError(t, <-done)
	require.EqualValues(t, 3, identity.Current().Index)
}

// A copy of a running node's memory and disk has the same start, so only its progress gives it away.
func TestIdentityDetectsRollbackWithinOneStart(t *testing.T) {
	identity, err := OpenIdentity(t.TempDir(), "n1")
	require.NoError(t, err)
	seen := LastStart{StartCount: 1, ProcessNonce: identity.ProcessNonce, Progress: 1}
	require.NotEmpty(t, identity.RollbackEvidence(seen))
	require.NoError(t, identity.checkpoint(1))
	require.Empty(t, identity.RollbackEvidence(seen))
}

func readFile(t *testing.T, path string) string {
	t.Helper()
	raw, err := os.ReadFile(path)
	require.NoError(t, err)
	return string(raw)
}
