package peer

import (
	"errors"
	"os"
	"testing"

	"github.com/stretchr/testify/require"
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

func readFile(t *testing.T, path string) string {
	t.Helper()
	raw, err := os.ReadFile(path)
	require.NoError(t, err)
	return string(raw)
}
