package peer

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/consensus/internal/syscalltest"
	"github.com/leasenode/leasenode/internal/test/memdir"
)

// Each sync of a change fails in turn, in the kernel. The change must report that, and its retry must outlast a restart.
func TestFailedSystemCallFailsAChangeOfTheIdentity(t *testing.T) {
	m := InitialMembership(Table{{ID: "n1"}})
	for name, c := range map[string]struct {
		change func(*Identity) error
		isKept func(*Identity) bool
	}{
		"membership": {
			func(i *Identity) error { return i.update(m) },
			func(i *Identity) bool { return i.Current().Exists() },
		},
		"joined": {(*Identity).SetJoined, func(i *Identity) bool { return i.Joined }},
		"progress": {
			func(i *Identity) error { return i.checkpoint(7) },
			func(i *Identity) bool { return i.progress() == 7 },
		},
		"start of a peer": {
			func(i *Identity) error { return i.setLastStart("n2", LastStart{StartCount: 3, ProcessNonce: "x"}) },
			func(i *Identity) bool { return i.lastStart("n2").StartCount == 3 },
		},
		"witness": {
			func(i *Identity) error { return i.recordWitness("n2") },
			func(i *Identity) bool { return len(i.Witnesses()) == 1 },
		},
	} {
		t.Run(name, func(t *testing.T) {
			syscalltest.EachFault(t, func(t *testing.T, f *syscalltest.Fault) {
				dir := memdir.New(t)
				identity, err := OpenIdentity(dir, "n1")
				require.NoError(t, err)
				if failed := f.During(func() error { return c.change(identity) }); failed {
					require.NoError(t, c.change(identity))
				}
				identity, err = ReadIdentity(dir)
				require.NoError(t, err)
				require.True(t, c.isKept(identity))
			})
		})
	}
}

// A start that peers have seen but the disk has lost would look like a rollback.
func TestFailedSystemCallFailsAStart(t *testing.T) {
	syscalltest.EachFault(t, func(t *testing.T, f *syscalltest.Fault) {
		dir := memdir.New(t)
		start := func() error {
			_, err := OpenIdentity(dir, "n1")
			return err
		}
		require.NoError(t, start())
		f.During(start)
		require.NoError(t, start())
	})
}
