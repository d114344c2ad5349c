package peer

import (
	"bufio"
	"bytes"
	"crypto/ed25519"
	"io"
	"net"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/state/setting"
	"github.com/leasenode/leasenode/internal/test/golden"
)

// goldenIdentity returns n2, which has joined through n1, with every stored field set.
func goldenIdentity() *Identity {
	named := func(id string, seed byte) *Identity {
		key := ed25519.NewKeyFromSeed(bytes.Repeat([]byte{seed}, ed25519.SeedSize))
		return &Identity{Format: 5, ID: id, Key: key, Incarnation: incarnationOf(key.Public().(ed25519.PublicKey))}
	}
	sponsor, i := named("n1", 1), named("n2", 2)
	first := Member{ID: "n1", Addr: "n1.example:7101", Incarnation: sponsor.Incarnation}
	i.Membership = Membership{
		InitialMembers: Table{first}, EpochFloor: 11, AwaitRestore: true, Index: 12,
		Members: Table{first, {ID: "n2", Addr: "n2.example:7101", Incarnation: i.Incarnation, Learner: true}},
	}
	i.Vouchers = sponsor.vouchFor(i.handshake(), i.Membership)
	i.startHistory = startHistory{
		StartCount: 2, ProcessNonce: "SECONDSTART", Lineage: Lineage("").with("FIRSTSTART").with("SECONDSTART"),
		Progress: 21, Resumed: []uint64{0, 20},
	}
	i.Settings = setting.Values{
		MaxKeys: 31, HistoryGrants: 32, HistoryRenewals: 33, HistoryOperations: 34, MaxTTL: 35_000, EntryVersion: 3,
		RetireAfter: 360_000_000, MaxSessions: 37,
	}
	i.Joined = true
	i.LastStarts = map[string]LastStart{
		i.Membership.ServerID(first.ID, first.Incarnation): {
			StartCount: 41, ProcessNonce: "OTHERSTART", PeerAddr: first.Addr, Progress: 42, Fork: "FORKEDSTART",
		},
	}
	return i
}

func TestGoldenIdentity(t *testing.T) {
	want := goldenIdentity()
	raw, err := want.encode()
	require.NoError(t, err)
	golden.Equal(t, "identity.json", raw)

	dir := t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(dir, "identity.json"), raw, 0o600))
	got, err := ReadIdentity(dir)
	require.NoError(t, err)
	got.path, got.write = "", nil
	require.Equal(t, want, got)
}

// The file has a handshake with every field, and then one for each other purpose.
func TestGoldenHandshakes(t *testing.T) {
	i := goldenIdentity()
	full := i.handshake()
	full.Cluster = i.Membership.ClusterID()
	full.Purpose = PurposeRaft
	full.APIAddr, full.PeerAddr = "n2.example:7201", "n2.example:7101"
	full.Committed = 51
	full.Issued = i.Vouchers
	full.Membership = &i.Membership
	full.EntryVersion = 3
	full.TestClock = true
	full.Rejection = "a reason"
	full.Bootstrap = &BootstrapView{
		List:       []string{"n1=n1.example:7101"},
		Handshaken: map[string]string{"n1": i.Membership.Members[0].Incarnation},
		Settings:   i.Settings,
		Approval:   &Approval{ClusterID: full.Cluster, EpochFloor: 52, AwaitRestore: true},
	}
	all := []Handshake{full}
	for _, p := range []Purpose{PurposeCall, PurposePing, PurposeBootstrap, PurposeIdentify, PurposeProbe, PurposeJoin} {
		all = append(all, Handshake{Purpose: p})
	}

	var wire bytes.Buffer
	for _, h := range all {
		require.NoError(t, writeHandshake(&wire, h))
	}
	golden.Equal(t, "handshakes", wire.Bytes())
	for _, want := range all {
		got, err := readHandshake(&wire)
		require.NoError(t, err)
		require.Equal(t, want, got)
	}
}

// The file has what the accepting side sends: an acknowledgment of a call, and a response. For raft, keepalives then
// precede a slow response.
func TestGoldenFramesAndKeepalives(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dialed, raw := net.Pipe()
		var wire bytes.Buffer
		var dialer sync.WaitGroup
		dialer.Go(func() { _, _ = io.Copy(&wire, dialed) })
		accepted := newAcceptedConn(raw)
		respondAfter := func(conn net.Conn, delay time.Duration) {
			dialer.Go(func() { _, _ = io.WriteString(dialed, "request") })
			_, err := io.ReadFull(conn, make([]byte, len("request")))
			require.NoError(t, err)
			time.Sleep(delay)
			_, err = io.WriteString(conn, "response")
			require.NoError(t, err)
		}
		respondAfter(accepted, 150*time.Millisecond)
		accepted.ackDue.Store(true) // or the acknowledgment would race with the first keepalive
		receiver := &receiverConn{Conn: accepted, timeout: DefaultTimeout, longTransferAt: new(atomic.Pointer[time.Time])}
		respondAfter(receiver, 250*time.Millisecond)
		require.NoError(t, receiver.Close())
		dialer.Wait()
		golden.Equal(t, "frames", wire.Bytes())

		payload, err := io.ReadAll(&dialedConn{activity: new(activity), reader: bufio.NewReader(&wire)})
		require.NoError(t, err)
		require.Equal(t, "response\x00\x00response", string(payload))
	})
}
