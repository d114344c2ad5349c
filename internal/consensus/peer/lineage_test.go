package peer_test

import (
	"errors"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/consensus/peer"
	"github.com/leasenode/leasenode/internal/test/memdir"
	"github.com/leasenode/leasenode/internal/test/polltest"
)

// A node that runs on an outdated copy of its data directory could vote twice, so its peers must reject it. They notice
// that the copy lacks a start that they have seen. Here n1 sees two starts of n2 that the copy lacks. Restarting the
// copy must not help, even when it has counted more starts than the original.
//
// ps.open(id, dir) starts the peer port of a node, and each call counts as a start.
func TestStaleCopyIsRejectedAfterRestarts(t *testing.T) {
	ps := newPeers(t, "n1", "n2")
	dir := memdir.New(t)
	old := memdir.New(t)
	n1 := ps.open("n1", memdir.New(t))
	n2 := ps.open("n2", dir)
	ps.mustBootstrap(n1, n2)
	n2.close()
	require.NoError(t, os.CopyFS(old, os.DirFS(dir)))
	connect := func(dir string) error {
		n2 := ps.open("n2", dir)
		defer n2.close()
		conn, err := n2.port.Dial(timeoutContext(t, polltest.Limit()), "n1", peer.PurposeRaft)
		if err == nil {
			err = conn.Close()
		}
		return err
	}
	for range 2 {
		if err := connect(dir); err != nil {
			t.Fatalf("Dial() from the original directory = %v, want nil", err)
		}
	}
	for start := range 5 {
		var rejected *peer.RejectedError
		if err := connect(copyDir(t, old)); !errors.As(err, &rejected) || !strings.Contains(err.Error(), "copy") {
			t.Errorf("Dial() at start %d of the copy = %v, want a RejectedError about the copy", start+1, err)
		}
		// Add a start to old. Only copies of old connect, so that old itself never learns that it is outdated.
		ps.open("n2", old).close()
	}
	if err := connect(dir); err != nil {
		t.Errorf("Dial() from the original directory after its copy = %v, want nil", err)
	}
}
