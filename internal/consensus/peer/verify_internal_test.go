package peer

import (
	"context"
	"crypto/ed25519"
	"crypto/x509"
	"errors"
	"io"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/base/certs"
	"github.com/leasenode/leasenode/internal/base/tlsfiles"
	"github.com/leasenode/leasenode/internal/test/polltest"
)

// These tests cover what a node concludes from a peer's handshake. Above all, it must detect a "rollback": a node that
// runs on an older copy of its data directory, and so has forgotten votes and entries. For that, a handshake has its
// sender's count of process starts, and its "progress", the applied log index. A "witness" is a member that has seen
// the newer values.
//
// The tests pass handshakes by hand:
//
//	a.acceptHandshake(b.newHandshake(…))  a checks b, and learns from it
//	offlinePort(t, dir, id)               starts a node; a second call with the same directory is a restart
//	p.cfg.Identity.checkpoint(n)          stores a progress of n

// offlinePort returns the port of a node in dir, which can neither accept nor dial.
func offlinePort(t *testing.T, dir, id string) *Port {
	t.Helper()
	identity, err := OpenIdentity(dir, id)
	require.NoError(t, err)
	listener := newMuxListener(&net.TCPAddr{})
	p := OpenPort(PortConfig{Identity: identity, Listener: listener, Logger: hclog.NewNullLogger()})
	t.Cleanup(func() { _ = p.Close() })
	p.Serve(identity.Current())
	return p
}

func dirOf(p *Port) string { return filepath.Dir(p.cfg.Identity.path) }

// copyOfDir returns a copy of p's data directory, like a backup of a running node.
func copyOfDir(t *testing.T, p *Port) string {
	t.Helper()
	copied := t.TempDir()
	require.NoError(t, os.CopyFS(copied, os.DirFS(dirOf(p))))
	return copied
}

// acceptProbeFrom has p check a new handshake of sender, and learn from it.
func (p *Port) acceptProbeFrom(sender *Port) error {
	return p.acceptHandshake(sender.newHandshake(PurposeProbe))
}

// dialByPipe lets p dial ports, by address. The address of a node is its name.
func (p *Port) dialByPipe(ports map[string]*Port) {
	p.cfg.AddrOf = func(name string) (string, bool) { return name, true }
	p.cfg.Dial = func(_ context.Context, addr string) (net.Conn, error) {
		local, remote := net.Pipe()
		// remote stays open: unlike TCP, a pipe rejects SetDeadline once its other end is closed.
		p.wg.Go(func() { _, _ = ports[addr].respond(remote) })
		return local, nil
	}
	p.cfg.Timeout = polltest.Limit()
}

// claimLaterStart returns a value for Handshake.LastStarts by which the sender claims to have seen the given start of
// node id. If that node has had fewer starts, it concludes that it was rolled back.
func claimLaterStart(id string, start uint64) map[string]LastStart {
	return map[string]LastStart{id: {StartCount: start}}
}

// restartWitness stores what the node has seen of others, and starts it again.
func restartWitness(t *testing.T, p *Port) *Port {
	t.Helper()
	require.NoError(t, p.cfg.Identity.checkpoint(0))
	return offlinePort(t, dirOf(p), p.cfg.Identity.ID)
}

func tableOf(ports ...*Port) (table Table) {
	for _, p := range ports {
		table = append(table, Member{ID: p.cfg.Identity.ID, Incarnation: p.cfg.Identity.Incarnation})
	}
	return table
}

// offlinePair returns the two members of a new cluster.
func offlinePair(t *testing.T) (n1, n2 *Port) {
	n1 = offlinePort(t, t.TempDir(), "n1")
	n2 = offlinePort(t, t.TempDir(), "n2")
	m := InitialMembership(tableOf(n1, n2))
	require.NoError(t, errors.Join(n1.SetMembership(m), n2.SetMembership(m)))
	return n1, n2
}

// sponsor adds a node to the cluster of p. No other member learns of it. The new node gets a "voucher" from p: a signed
// statement that it is a member, which it shows to members that have not heard of it.
func sponsor(t *testing.T, p *Port, id string) *Port {
	added := offlinePort(t, t.TempDir(), id)
	m := p.membership()
	if issued := p.responseTo(added.newHandshake(PurposeJoin)).Issued; issued != nil {
		t.Error("a pending node has received a voucher")
	}
	m.Index++
	m.Members = append(tableOf(added), m.Members...)
	require.NoError(t, errors.Join(p.SetMembership(m), added.SetMembership(m)))
	added.cfg.Identity.Vouchers = p.responseTo(added.newHandshake(PurposeJoin)).Issued
	return added
}

// n1 has missed that n2 added n3, and n3 added n4. It accepts n4 only with the intact chain of both vouchers,
// and no longer once n4 is removed.
func TestLaggingNodeAcceptsOnlyVouchedMembers(t *testing.T) {
	lagging, n2 := offlinePair(t)
	n3 := sponsor(t, n2, "n3")
	n4 := sponsor(t, n3, "n4")
	cluster := lagging.membership().ClusterID()
	stranger := offlinePort(t, t.TempDir(), "x")
	sign := func(v *Voucher, by *Port, cluster string) {
		v.SponsorKey = by.cfg.Identity.Key.Public().(ed25519.PublicKey)
		v.Signature = ed25519.Sign(by.cfg.Identity.Key, v.statement(cluster))
	}
	for name, forge := range map[string]func(*Handshake){
		"a stranger named n2": func(h *Handshake) { sign(&h.Vouchers[0], stranger, cluster) },
		"a stranger named n3": func(h *Handshake) { sign(&h.Vouchers[1], stranger, cluster) },
		"another cluster's":   func(h *Handshake) { sign(&h.Vouchers[0], n2, "other") },
		"a predecessor's": func(h *Handshake) {
			h.Vouchers[1].Incarnation = "earlier"
			sign(&h.Vouchers[1], n3, cluster)
		},
		"a changed incarnation": func(h *Handshake) {
			h.Vouchers[0].Incarnation = stranger.cfg.Identity.Incarnation
			sign(&h.Vouchers[1], stranger, cluster)
		},
		"no newer than the membership": func(h *Handshake) {
			h.Vouchers[0].Index = lagging.membership().Index
			sign(&h.Vouchers[0], n2, cluster)
		},
		"no vouchers":       func(h *Handshake) { h.Vouchers = nil },
		"a broken chain":    func(h *Handshake) { h.Vouchers = h.Vouchers[1:] },
		"another node's":    func(h *Handshake) { h.Vouchers = h.Vouchers[:1] },
		"a wrong signature": func(h *Handshake) { h.Vouchers[0].Index++ },
		"a malformed key":   func(h *Handshake) { h.Vouchers[1].SponsorKey = nil },
	} {
		h := n4.newHandshake(PurposeRaft)
		h.Vouchers = slices.Clone(h.Vouchers)
		h.LastStarts = claimLaterStart("n1", 99)
		forge(&h)
		require.Error(t, lagging.acceptHandshake(h), name)
		require.EqualValues(t, 1, lagging.membership().Index, "%s: the membership was adopted", name)
		require.NoError(t, lagging.cfg.Identity.Usable(), "%s: the claim of a rollback was believed", name)
	}
	require.NoError(t, lagging.acceptHandshake(n4.newHandshake(PurposeRaft)))
	m := lagging.membership()
	if len(m.Members) != 4 {
		t.Fatalf("members = %v, want 4", m.Members.Names())
	}

	m.Index++
	m.Members = tableOf(lagging, n2, n3)
	require.NoError(t, lagging.SetMembership(m))
	h := n4.newHandshake(PurposeRaft)
	h.Membership.Index = 1000
	if err := lagging.acceptHandshake(h); err == nil || lagging.membership().Index != m.Index {
		t.Errorf("acceptHandshake(removed member) = %v, want an error and no membership change", err)
	}
}

func TestHandshakeHidesMembershipFromNonMembers(t *testing.T) {
	n1, _ := offlinePair(t)
	result := n1.responseTo(Handshake{ID: "x", Purpose: PurposeIdentify, Cluster: n1.membership().ClusterID()})
	if result.Membership != nil {
		t.Error("the response has the membership")
	}
}

// The directory of n2 is copied at progress 10, and the witness then sees n2 reach 20. It rejects the copy, but
// accepts the original, and even a delayed handshake from it.
func TestCopyOfRunningNodeIsDetectedAsRollback(t *testing.T) {
	witness, n2 := offlinePair(t)
	require.NoError(t, n2.cfg.Identity.checkpoint(10))
	delayed := n2.newHandshake(PurposeProbe)
	copied := copyOfDir(t, n2)
	require.NoError(t, witness.acceptHandshake(delayed))
	require.NoError(t, n2.cfg.Identity.checkpoint(20))
	require.NoError(t, witness.acceptProbeFrom(n2))
	require.NoError(t, witness.acceptHandshake(delayed))
	witness = restartWitness(t, witness)

	// Neither further progress nor a restart hides the rollback.
	require.NoError(t, offlinePort(t, copied, "n2").cfg.Identity.checkpoint(30))
	outdated := offlinePort(t, copied, "n2")
	if witness.acceptHandshake(outdated.newHandshake(PurposeRaft)) == nil {
		t.Error("the witness accepts the copy")
	}

	// The witness's handshake proves the rollback to the copy itself, also after another restart.
	proved := outdated.acceptHandshake(witness.newHandshake(PurposeRaft))
	restarted := offlinePort(t, copied, "n2").acceptHandshake(witness.newHandshake(PurposeRaft))
	for _, err := range []error{proved, restarted} {
		if _, ok := errors.AsType[*RolledBackError](err); !ok {
			t.Errorf("acceptHandshake() = %v, want a RolledBackError", err)
		}
	}

	n2 = offlinePort(t, dirOf(n2), "n2")
	require.NoError(t, n2.acceptHandshake(witness.newHandshake(PurposeRaft)))
	require.NoError(t, witness.acceptHandshake(n2.newHandshake(PurposeRaft)))
}

// A handshake lists the progress at which each of the last maxResumed starts began, here always 10. The witness last
// saw start 1, which has dropped out of that list. If it saw progress 11 then, it must still conclude that the node was
// rolled back. historyConflict returns that evidence, or "".
func TestCrashLoopDoesNotHideRollback(t *testing.T) {
	h := Handshake{StartCount: 2 * maxResumed, Resumed: slices.Repeat([]uint64{10}, maxResumed)}
	if h.historyConflict(LastStart{StartCount: 1, Progress: 11}) == "" {
		t.Error("the copy is accepted")
	}
	if evidence := h.historyConflict(LastStart{StartCount: 1, Progress: 10}); evidence != "" {
		t.Errorf("an intact directory is rejected: %s", evidence)
	}
}

// n2 receives proof of its rollback while it cannot write its identity file. Without waiting for the disk, it must
// close its raft connection, and reject a handshake that it has accepted before.
func TestRolledBackNodeRejectsPeersWhileItsDiskIsSlow(t *testing.T) {
	n1, n2 := offlinePair(t)
	plain := n1.newHandshake(PurposeRaft)
	proof := n1.newHandshake(PurposeRaft)
	proof.LastStarts = claimLaterStart("n2", 9)
	require.NoError(t, n2.acceptHandshake(plain))
	var wg sync.WaitGroup
	defer wg.Wait()
	local, remote := net.Pipe()
	wg.Go(func() { n2.listeners[PurposeRaft].deliver("n1", local) })
	_, err := n2.Listener(PurposeRaft).Accept()
	require.NoError(t, err)

	n2.cfg.Identity.writing.Lock() // a checkpoint waits for the disk
	defer n2.cfg.Identity.writing.Unlock()
	wg.Go(func() { _ = n2.acceptHandshake(proof) })
	_, _ = remote.Read(make([]byte, 1)) // until n2 closes the connection
	if n2.acceptHandshake(plain) == nil {
		t.Error("the peer can reconnect")
	}
}

// A member's progress must count for Committed, even if its handshake arrives after n1 has finished Contact.
func TestCommittedIndexOfLateMemberCounts(t *testing.T) {
	n1, late := offlinePair(t)
	require.NoError(t, n1.Contact(t.Context()))
	require.NoError(t, late.cfg.Identity.checkpoint(7))
	require.NoError(t, n1.acceptProbeFrom(late))
	if got := n1.Committed(); got != 7 {
		t.Errorf("Committed() = %d, want 7", got)
	}
}

func TestClientCertificateIsNotNode(t *testing.T) {
	certificate := &x509.Certificate{
		URIs:        []*url.URL{{Path: "/workers/n2"}},
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
	}
	if checkCertificate(certificate, "n2") == nil {
		t.Error("client certificate was accepted as a node")
	}
	certificate.ExtKeyUsage = append(certificate.ExtKeyUsage, x509.ExtKeyUsageServerAuth)
	require.NoError(t, checkCertificate(certificate, "n2"))
	require.Error(t, checkCertificate(certificate, "n"), "only the whole name matches")
}

// A peer reports that n2 was rolled back, runs twice, or was removed. That stops n2, through the callback Expelled, but
// is not stored. So after a restart, n2 accepts a handshake without that report.
func TestPeerReportStopsOnlyTheCurrentProcess(t *testing.T) {
	for name, report := range map[string]func(*Handshake){
		"rollback":  func(h *Handshake) { h.LastStarts = claimLaterStart("n2", 9) },
		"duplicate": func(h *Handshake) { h.Rejection = duplicateProcess },
		"removal":   func(h *Handshake) { h.Membership.Index, h.Membership.Members = 9, h.Membership.Members[:1] },
	} {
		t.Run(name, func(t *testing.T) {
			n1, n2 := offlinePair(t)
			var cause error
			n2.cfg.Expelled = func(err error) { cause = err }
			h := n1.newHandshake(PurposeProbe)
			report(&h)
			if err := n2.acceptHandshake(h); err == nil || cause == nil {
				t.Fatalf("acceptHandshake: got %v and stop cause %v, want two errors", err, cause)
			}
			require.NoError(t, n2.cfg.Identity.checkpoint(1))
			require.NoError(t, offlinePort(t, dirOf(n2), "n2").acceptHandshake(n1.newHandshake(PurposeProbe)))
		})
	}
}

// n1 comes across a process on a copy of n2's directory, which has a higher start count. The real n2 still responds at
// its own address, so n1 must go on accepting it.
func TestDiscoveryIgnoresDuplicateOfRunningMember(t *testing.T) {
	n1, n2 := offlinePair(t)
	copied := copyOfDir(t, n2)
	ports := map[string]*Port{"n2": n2, "copy": offlinePort(t, copied, "n2")}
	n1.dialByPipe(ports)
	n1.discover(t.Context(), "copy")
	require.NoError(t, n1.acceptProbeFrom(n2))
}

// While the identity file is being written, readers must neither be blocked nor see the change, here n2's start.
func TestIdentityIsReadableDuringWrite(t *testing.T) {
	n1, n2 := offlinePair(t)
	identity, writes := n1.cfg.Identity, 0
	identity.write = func(string, []byte, os.FileMode) error {
		writes++
		if identity.writing.TryLock() {
			identity.writing.Unlock()
			return errors.New("other writers are not blocked")
		}
		if !identity.mu.TryLock() {
			return errors.New("readers are blocked")
		}
		defer identity.mu.Unlock()
		if len(identity.LastStarts) > 0 {
			return errors.New("the start is visible before it is durable")
		}
		return nil
	}
	require.NoError(t, n1.acceptProbeFrom(n2))
	require.NoError(t, identity.checkpoint(0))
	if writes != 1 {
		t.Errorf("one change: got %d writes, want 1", writes)
	}
}

// A node with an empty directory is called by a cluster that has a member of its name. If the address matches too, its
// bootstrap ends with an error, which is the signal to join that cluster instead.
func TestEmptyNodeRejoinsOnlyClusterThatListsItsAddress(t *testing.T) {
	for addr, want := range map[string]bool{"here:1": true, "elsewhere:1": false} {
		empty := offlinePort(t, t.TempDir(), "n1")
		b := &bootstrapper{
			identity: empty.cfg.Identity,
			logger:   empty.cfg.Logger,
			addrs:    map[string]string{"n1": "here:1"},
			warnings: map[string]string{},
		}
		empty.bootstrapping = b
		m := InitialMembership(Table{{ID: "n1", Addr: addr}, {ID: "n2"}})
		empty.noteCaller(Handshake{ID: "n2", Cluster: m.ClusterID(), Membership: &m})
		if err := b.outcome().err; (err != nil) != want {
			t.Errorf("listed at %s: outcome() = %v, want rejoin = %t", addr, err, want)
		}
	}
}

// The first handshake halts n2 by reporting a rollback. n2 must adopt the newer membership neither from that handshake
// nor from the second, which has no report.
func TestHaltedNodeAdoptsNoMembership(t *testing.T) {
	n1, n2 := offlinePair(t)
	h := n1.newHandshake(PurposeProbe) // as from a cluster of copies that has changed its members
	h.Membership.Index = 9
	for _, starts := range []map[string]LastStart{claimLaterStart("n2", 9), nil} {
		h.LastStarts = starts
		err := n2.acceptHandshake(h)
		if index := n2.cfg.Identity.Current().Index; err == nil || index != bootstrapIndex {
			t.Fatalf("acceptHandshake() = %v with membership %d, want an error and membership %d",
				err, index, bootstrapIndex)
		}
	}
}

// A handshake lists at most maxMarks starts. An outdated copy restarts twice as often, so that its history no longer
// reaches back to the rollback. The witness must still reject it.
func TestRollbackEvidenceOutlastsRestartLoop(t *testing.T) {
	witness, n2 := offlinePair(t)
	copied := copyOfDir(t, n2)
	require.NoError(t, n2.cfg.Identity.checkpoint(20))
	require.NoError(t, witness.acceptProbeFrom(n2))
	outdated := offlinePort(t, copied, "n2")
	require.NoError(t, outdated.cfg.Identity.checkpoint(30)) // while the witness was unreachable
	for restarts := range 2 * maxMarks {
		if witness.acceptProbeFrom(outdated) == nil {
			t.Fatalf("the witness accepts the copy after %d restarts", restarts)
		}
		outdated.cfg.Identity.recordStart()
	}

	// The evidence also outlasts progress of the original, and a restart of the witness.
	require.NoError(t, n2.cfg.Identity.checkpoint(21))
	require.NoError(t, witness.acceptProbeFrom(n2))
	witness = restartWitness(t, witness)
	err := outdated.acceptProbeFrom(witness)
	if _, ok := errors.AsType[*RolledBackError](err); !ok {
		t.Errorf("acceptHandshake() on the copy = %v, want a RolledBackError", err)
	}

	for range 2 * maxMarks { // the original may restart any number of times unseen
		n2.cfg.Identity.recordStart()
	}
	require.NoError(t, n2.acceptProbeFrom(witness))
	require.NoError(t, witness.acceptProbeFrom(n2))
}

// n3 moves, and tells only n2. n1 learns the new address from n2, even after n2 has restarted.
func TestAddressOfLatestStartSpreadsThroughPeers(t *testing.T) {
	n1, n2 := offlinePair(t)
	n3 := sponsor(t, n2, "n3")
	id := n3.cfg.Identity.ServerID()
	n3.cfg.PeerAddr = "old:1"
	require.NoError(t, n1.acceptProbeFrom(n3))
	require.Equal(t, "old:1", n1.AdvertisedAddr(id))

	n3 = offlinePort(t, dirOf(n3), "n3")
	n3.cfg.PeerAddr = "new:1"
	require.NoError(t, n2.acceptProbeFrom(n3))
	n2 = offlinePort(t, dirOf(n2), "n2")
	require.NoError(t, n1.acceptProbeFrom(n2))
	require.Equal(t, []string{"new:1"}, n1.otherAddrs(id))
	require.Empty(t, n1.AdvertisedAddr(id), "a leader would record the old address again")
}

// n3 replaces n2 with an empty node of the same name and address. Raft on n1 still dials the old ID, and must not count
// the votes of the new node for it. n1 learns of the replacement from its first dial, and knows it at the others.
func TestDialReachesOnlyTheMemberThatWasDialed(t *testing.T) {
	n1, n2 := offlinePair(t)
	n3 := sponsor(t, n2, "n3")
	require.NoError(t, n1.acceptProbeFrom(n3))
	m := n3.membership()
	m.Index++
	m.Members = tableOf(n1, n3)
	require.NoError(t, n3.SetMembership(m))
	replacement := sponsor(t, n3, "n2")
	n1.dialByPipe(map[string]*Port{"n2": replacement, "n3": replacement})

	local, remote := net.Pipe() // a connection that the old member has opened
	n1.wg.Go(func() { n1.listeners[PurposeRaft].deliver("n2", local) })
	_, err := n1.Listener(PurposeRaft).Accept()
	require.NoError(t, err)

	for _, purpose := range []Purpose{PurposeRaft, PurposeProbe, PurposeRaft} {
		for _, id := range []string{"n2", "n2@earlier", n3.cfg.Identity.ServerID()} {
			_, _, err := n1.dial(t.Context(), id, purpose)
			require.ErrorAs(t, err, new(*RejectedError), "dial %s for %s", id, purpose)
		}
		_, _, err := n1.dial(t.Context(), replacement.cfg.Identity.ServerID(), purpose)
		require.NoError(t, err)
	}
	require.Error(t, remote.SetDeadline(time.Time{}), "the old member is still connected")
}

// Each case spoils one thing in a call that n1 would otherwise accept.
func TestHandshakeOfCallerIsRejected(t *testing.T) {
	for name, spoil := range map[string]func(n1 *Port, h *Handshake){
		"a test clock":      func(_ *Port, h *Handshake) { h.TestClock = true },
		"no cluster":        func(_ *Port, h *Handshake) { h.Cluster = "" },
		"the node's own ID": func(n1 *Port, h *Handshake) { *h = n1.newHandshake(PurposeRaft) },
		"news of its own removal": func(n1 *Port, h *Handshake) {
			h.Membership.Index, h.Membership.Members = 9, tableOf(n1)
		},
		"a start that cannot be stored": func(n1 *Port, _ *Handshake) {
			n1.cfg.Identity.write = func(string, []byte, os.FileMode) error { return os.ErrPermission }
		},
	} {
		n1, n2 := offlinePair(t)
		h := n2.newHandshake(PurposeRaft)
		spoil(n1, &h)
		require.Error(t, n1.acceptCaller(h), name)
	}
}

// Two copies of a directory can both pass the first check of their handshakes. Only the one that is stored may connect.
func TestHandshakeIsCheckedAgainAfterStoringItsStart(t *testing.T) {
	n1, _ := offlinePair(t)
	require.NoError(t, n1.storeStart("n2", Handshake{StartCount: 2, ProcessNonce: "a"}))
	require.Error(t, n1.storeStart("n2", Handshake{StartCount: 2, ProcessNonce: "b"}))
}

func TestMembershipIsReplacedOnlyByNewerOneOfItsCluster(t *testing.T) {
	n1, n2 := offlinePair(t)
	older := n1.membership()
	want := older.Next(5, raft.Configuration{Servers: []raft.Server{{ID: "n1"}, {ID: "n2", Suffrage: raft.Nonvoter}}})
	require.False(t, want.Members[0].Learner)
	require.True(t, want.Members[1].Learner)
	require.NoError(t, n1.SetMembership(want))

	foreign := InitialMembership(tableOf(n2))
	foreign.Index = 9
	require.NoError(t, n1.adopt(&foreign))
	require.NoError(t, n1.SetMembership(older))
	require.Equal(t, want, n1.membership())
	require.Equal(t, want, n1.cfg.Identity.Current())
}

// brokenConn is a connection on which every write fails.
type brokenConn struct {
	net.Conn
	err error
}

func (c brokenConn) Write([]byte) (int, error) { return 0, c.err }

// Anybody on the network can break a TLS handshake. That must not make a node that requires TLS dial without it.
func TestDialFallsBackToPlaintextOnlyIfTLSIsOptional(t *testing.T) {
	dir := t.TempDir()
	require.NoError(t, certs.CreateCA(dir, time.Now()))
	require.NoError(t, certs.Issue(dir, certs.Request{Name: "n1", Hosts: []string{"127.0.0.1"}}, time.Now()))
	cert, key := certs.Paths(dir, "n1")
	source, err := tlsfiles.Open(tlsfiles.Files{Cert: cert, Key: key, CA: filepath.Join(dir, certs.CAFile)}, nil)
	require.NoError(t, err)
	p := offlinePort(t, t.TempDir(), "n1")
	for _, c := range []struct {
		required      bool
		failure, want error
	}{
		{required: false, failure: io.EOF, want: nil},
		{required: true, failure: io.EOF, want: io.EOF},
		{required: false, failure: os.ErrDeadlineExceeded, want: os.ErrDeadlineExceeded},
	} {
		p.cfg.Security = &Security{Source: source, Required: c.required}
		p.cfg.Dial = func(context.Context, string) (net.Conn, error) {
			conn, _ := net.Pipe()
			return brokenConn{conn, c.failure}, nil
		}
		_, err := p.connect(t.Context(), "n2")
		require.ErrorIs(t, err, c.want, "%+v", c)
	}
}
