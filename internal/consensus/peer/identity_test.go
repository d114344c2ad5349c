package peer_test

import (
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/consensus/peer"
	"github.com/leasenode/leasenode/internal/consensus/storage"
	"github.com/leasenode/leasenode/raftnet"
)

// The file identity.json ties a data directory to one node. It has the node's ID, and an "incarnation", which is
// different for each new directory.

// OpenIdentity must reject the directory of another node, an unreadable identity, and data without an identity.
func TestIdentityRejects(t *testing.T) {
	dir := t.TempDir()
	if _, err := peer.OpenIdentity(dir, "n1"); err != nil {
		t.Fatal(err)
	}
	_, err := peer.OpenIdentity(dir, "n2")
	require.ErrorContains(t, err, `belongs to node "n1"`)

	path := filepath.Join(dir, "identity.json")
	newerFormat := withChecksum(`{"format": 6, "id": "n1", "new": "x", "checksum": ""}`)
	for _, c := range []struct{ name, content, want string }{
		{
			name:    "a newer format",
			content: newerFormat,
			want:    "has format 6",
		},
		{
			name:    "corrupt newer format",
			content: strings.Replace(newerFormat, "x", "y", 1),
			want:    "corrupt",
		},
		{
			name:    "older format",
			content: withChecksum(`{"format": 1, "id": "n1", "checksum": ""}`),
			want:    "has format 1",
		},
		{
			name:    "the format with the old keys",
			content: withChecksum(`{"format": 4, "id": "n1", "starts": 1, "boot": "b", "checksum": ""}`),
			want:    "has format 4",
		},
		{
			name: "other white space",
			content: withChecksum(
				`{"format": 5,"id": "n1", "incarnation": "x", "start_count": 1, "process_nonce": "b", "checksum": ""}`,
			),
			want: "corrupt",
		},
		{
			name:    "no checksum",
			content: `{"format":2,"id":"n1","incarnation":"x","start_count":1}`,
			want:    "corrupt",
		},
		{
			name:    "damage",
			content: `{"format":2,`,
			want:    "corrupt",
		},
	} {
		require.NoError(t, os.WriteFile(path, []byte(c.content), 0o600))
		_, err := peer.OpenIdentity(dir, "n1")
		require.ErrorContains(t, err, c.want, c.name)
	}

	// A directory that has data but no identity must not get a new one.
	lost := t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(lost, storage.LogFile), nil, 0o600))
	if _, err := peer.OpenIdentity(lost, "n1"); err == nil {
		t.Error("a log without an identity was accepted")
	}
	// What "rm DIR/*" leaves: the subdirectories.
	emptied := t.TempDir()
	require.NoError(t, os.MkdirAll(filepath.Join(emptied, "snapshots", "2-2983-1798127853330"), 0o700))
	if _, err := peer.OpenIdentity(emptied, "n1"); err == nil || !strings.Contains(err.Error(), "contains a snapshot") {
		t.Errorf("OpenIdentity() with only a snapshot = %v, want an error about the snapshot", err)
	}
}

// joinAlone makes n1 the only member of a cluster.
func joinAlone(identity *peer.Identity, addr string) error {
	table := peer.Table{{ID: "n1", Addr: addr, Incarnation: identity.Incarnation}}
	return identity.Join(peer.InitialMembership(table), fsm.DefaultSettings())
}

// startAndStop opens the identity and the log in dir, as a starting node does, and closes them again.
func startAndStop(t *testing.T, dir string) error {
	identity, err := peer.OpenIdentity(dir, "n1")
	if err != nil {
		return err
	}
	if err := joinAlone(identity, "a"); err != nil {
		return err
	}
	onFailure := func(err error) { t.Errorf("storage: %v", err) }
	stores, err := storage.Open(storage.Config{
		Dir: dir, Initialized: identity.Joined, Logger: hclog.NewNullLogger(), Registry: prometheus.NewRegistry(),
		OnFailure: onFailure, OnHang: onFailure, IsLeader: func() bool { return false },
	})
	if err != nil {
		return err
	}
	raftStores := raftnet.Stores{Logs: stores.Logs, Stable: stores.Stable, Snapshots: stores.Snapshots}
	err = raftnet.InitLog(identity, raftStores)
	return errors.Join(err, stores.Close())
}

// A node restarts with its own log, but neither without one nor with that of another directory.
func TestLostLogIsRejected(t *testing.T) {
	dir := t.TempDir()
	other := t.TempDir()
	for i := range 2 {
		if err := errors.Join(startAndStop(t, dir), startAndStop(t, other)); err != nil {
			t.Fatalf("start %d: %v", i, err)
		}
	}
	require.NoError(t, os.Remove(filepath.Join(dir, storage.LogFile)))
	if err := startAndStop(t, dir); err == nil || !strings.Contains(err.Error(), "missing") {
		t.Errorf("start without a log = %v, want an error that it is missing", err)
	}
	require.NoError(t, os.Rename(filepath.Join(other, storage.LogFile), filepath.Join(dir, storage.LogFile)))
	if err := startAndStop(t, dir); err == nil || !strings.Contains(err.Error(), "another data directory") {
		t.Errorf("start with a foreign log = %v, want an error about another data directory", err)
	}
}

// The log has the entry 1. One that is older than the identity file has lost entries that the node had applied.
func TestLogThatEndsBeforeTheProgressIsRejected(t *testing.T) {
	dir := t.TempDir()
	require.NoError(t, startAndStop(t, dir))
	startAt := func(progress uint64) error {
		identity, err := peer.OpenIdentity(dir, "n1")
		require.NoError(t, err)
		identity.Progress = progress
		require.NoError(t, identity.SetJoined())
		return startAndStop(t, dir)
	}
	require.NoError(t, startAt(1))
	var corrupt *storage.CorruptError
	require.ErrorAs(t, startAt(2), &corrupt)
	require.Contains(t, corrupt.Problem, "older copy")
}

func TestIdentityCorruptionIsDetected(t *testing.T) {
	dir := t.TempDir()
	identity, err := peer.OpenIdentity(dir, "n1")
	require.NoError(t, err)
	require.NoError(t, joinAlone(identity, "a:1"))
	path := filepath.Join(dir, peer.IdentityFile)
	good, err := os.ReadFile(path)
	require.NoError(t, err)
	for offset := range good {
		for name, bad := range map[string][]byte{"cut": good[:offset], "flipped": flipBit(good, offset)} {
			require.NoError(t, os.WriteFile(path, bad, 0o600))
			if _, err := peer.ReadIdentity(dir); err == nil || errors.Is(err, os.ErrNotExist) {
				t.Errorf("ReadIdentity(%s at %d) = %v, want a corruption error", name, offset, err)
			}
		}
	}
}

// withChecksum fills in the checksum of an identity.
func withChecksum(text string) string {
	sum := sha256.Sum256([]byte(text))
	return strings.Replace(text, `"checksum": ""`, `"checksum": "`+hex.EncodeToString(sum[:])+`"`, 1) + "\n"
}

func flipBit(good []byte, offset int) []byte {
	bad := append([]byte{}, good...)
	bad[offset] ^= 1 << (offset % 8)
	return bad
}
