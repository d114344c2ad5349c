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

func TestIdentityRejects(t *testing.T) {
	dir := t.TempDir()
	if _, err := peer.OpenIdentity(dir, "n1"); err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(dir, "identity.json")
	for _, c := range []struct{ name, id, content, want string }{
		{"another node", "n2", "", `belongs to node "n1"`},
		{"a newer format", "n1", withChecksum(`{"format": 6, "id": "n1", "new": "x", "checksum": ""}`), "has format 6"},
		{"corrupt newer format", "n1", strings.Replace(withChecksum(`{"format": 6, "id": "n1", "new": "x", "checksum": ""}`), "x", "y", 1), "corrupt"},
		{"older format", "n1", withChecksum(`{"format": 1, "id": "n1", "checksum": ""}`), "has format 1"},
		{"the format with the old keys", "n1", withChecksum(`{"format": 4, "id": "n1", "starts": 1, "boot": "b", "checksum": ""}`), "has format 4"},
		{"other white space", "n1", withChecksum(`{"format": 5,"id": "n1", "incarnation": "x", "start_count": 1, "process_nonce": "b", "checksum": ""}`), "corrupt"},
		{"no checksum", "n1", `{"format":2,"id":"n1","incarnation":"x","start_count":1}`, "corrupt"},
		{"damage", "n1", `{"format":2,`, "corrupt"},
		{"no incarnation", "n1", `{"format":2,"id":"n1"}`, "corrupt"},
	} {
		if c.content != "" {
			require.NoError(t, os.WriteFile(path, []byte(c.content), 0o600))
		}
		if _, err := peer.OpenIdentity(dir, c.id); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("OpenIdentity(%s) = %v, want an error containing %q", c.name, err, c.want)
		}
	}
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

func TestLostLogIsRejected(t *testing.T) {
	dir := t.TempDir()
	other := t.TempDir()
	startNode := func(dir string) error {
		identity, err := peer.OpenIdentity(dir, "n1")
		if err != nil {
			return err
		}
		if err := identity.Join(peer.InitialMembership(peer.Table{{ID: "n1", Addr: "a", Incarnation: identity.Incarnation}}), fsm.DefaultSettings()); err != nil {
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
		return errors.Join(raftnet.InitLog(identity, raftnet.Stores{Logs: stores.Logs, Stable: stores.Stable, Snapshots: stores.Snapshots}), stores.Close())
	}
	for i := range 2 {
		if err := errors.Join(startNode(dir), startNode(other)); err != nil {
			t.Fatalf("start %d: %v", i, err)
		}
	}
	require.NoError(t, os.Remove(filepath.Join(dir, storage.LogFile)))
	if err := startNode(dir); err == nil || !strings.Contains(err.Error(), "missing") {
		t.Errorf("start without a log = %v, want an error that it is missing", err)
	}
	require.NoError(t, os.Rename(filepath.Join(other, storage.LogFile), filepath.Join(dir, storage.LogFile)))
	if err := startNode(dir); err == nil || !strings.Contains(err.Error(), "another data directory") {
		t.Errorf("start with a foreign log = %v, want an error about another data directory", err)
	}
}

func TestIdentityCorruptionIsDetected(t *testing.T) {
	dir := t.TempDir()
	identity, err := peer.OpenIdentity(dir, "n1")
	require.NoError(t, err)
	require.NoError(t, identity.Join(peer.InitialMembership(peer.Table{{ID: "n1", Addr: "a:1", Incarnation: identity.Incarnation}}), fsm.DefaultSettings()))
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
