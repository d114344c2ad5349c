package peer

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

// A directory in the place of the temporary file makes writes fail. The failed changes must not count as
// stored, or repeating them would write nothing.
func TestIdentityWriteIsRetried(t *testing.T) {
	dir := t.TempDir()
	identity, err := OpenIdentity(dir, "n1")
	obstacle := filepath.Join(dir, IdentityFile+".new")
	require.NoError(t, errors.Join(err, os.Mkdir(obstacle, 0o700)))
	members := InitialMembership(Table{{ID: "n1"}, {ID: "n2"}})
	start := LastStart{StartCount: 2}
	if identity.update(members) == nil || identity.setLastStart("n2", start) == nil {
		t.Fatal("write succeeded, want an error")
	}
	require.NoError(t, errors.Join(os.Remove(obstacle), identity.update(members), identity.setLastStart("n2", start)))
	if stored, err := ReadIdentity(dir); err != nil || !stored.Membership.Exists() || stored.LastStarts["n2"] != start {
		t.Errorf("ReadIdentity() = %+v, %v; want the membership and the last start of n2", stored, err)
	}
}
