package peer_test

import (
	"context"
	"crypto/tls"
	"encoding/binary"
	"encoding/json"
	"errors"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/base/certs"
	"github.com/leasenode/leasenode/internal/base/tlsfiles"
	"github.com/leasenode/leasenode/internal/consensus/peer"
	"github.com/leasenode/leasenode/internal/test/logtest"
	"github.com/leasenode/leasenode/internal/test/memdir"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/internal/test/testsize"
)

// newPeers reserves an address for each node. ps.open(id, dir) starts the peer port of a node on a data directory:
// memdir.New is an empty one, and reusing one is a restart. ps.mustBootstrap forms a cluster.
//
// On the wire, a handshake is "LNP2", a length and JSON. It includes how often its sender has started, and a node
// rejects a lower count than it has seen before.

// certFromNewCA returns a node certificate from a new CA.
func certFromNewCA(t *testing.T, name string) *peer.Security {
	t.Helper()
	return issueCert(t, newCA(t), name)
}

// newCA creates a CA and returns its directory.
func newCA(t *testing.T) string {
	t.Helper()
	dir := memdir.New(t)
	require.NoError(t, certs.CreateCA(dir, time.Now()))
	return dir
}

// issueCert returns a node certificate from the CA in dir.
func issueCert(t *testing.T, dir, name string) *peer.Security {
	t.Helper()
	require.NoError(t, certs.Issue(dir, certs.Request{Name: name, Hosts: []string{"127.0.0.1"}}, time.Now()))
	cert, key := certs.Paths(dir, name)
	source, err := tlsfiles.Open(tlsfiles.Files{Cert: cert, Key: key, CA: filepath.Join(dir, certs.CAFile)}, nil)
	require.NoError(t, err)
	return &peer.Security{Source: source, Required: true}
}

// TestTLSMismatchIsReportedOnBothSides connects a node with a certificate to one without.
func TestTLSMismatchIsReportedOnBothSides(t *testing.T) {
	log := &logtest.Buffer{}
	ps := newPeers(t, "n1", "n2")
	ps.log = log
	n1 := ps.open("n1", memdir.New(t))
	n2 := ps.open("n2", memdir.New(t))
	ps.mustBootstrap(n1, n2)
	n1.close()
	ps.security = map[string]*peer.Security{"n1": certFromNewCA(t, "n1")}
	n1 = ps.open("n1", n1.dir)
	_, err := n2.dialRaft(t, "n1")
	assert.ErrorContains(t, err, "peer does not use TLS, which this node requires")
	_, err = n1.dialRaft(t, "n2")
	assert.ErrorContains(t, err, "does not use TLS: configure")
	for _, warning := range []string{
		"[WARN]  rejected peer connection: peer does not use TLS",
		"[WARN]  rejected peer connection: peer uses TLS",
		"[WARN]  cannot connect to a peer",
	} {
		// A node logs after it responds.
		polltest.Eventually(t, polltest.Limit(), "a node logs "+warning, func() bool {
			return strings.Contains(log.String(), warning)
		})
	}
}

// A forger without n2's certificate poses as n2, with a huge start count. If n1 believed that count, it would reject
// the real n2 from then on. The response must also not reveal the cluster's ID.
func TestHandshakeRejectsForgery(t *testing.T) {
	ps := newPeers(t, "n1", "n2")
	ca := newCA(t)
	ps.security = map[string]*peer.Security{"n1": issueCert(t, ca, "n1"), "n2": issueCert(t, ca, "n2")}
	n1 := ps.open("n1", memdir.New(t))
	n2 := ps.open("n2", memdir.New(t))
	ps.mustBootstrap(n1, n2)
	n2.close() // or it would respond instead of the forger
	forged := peer.Handshake{
		ID:          "n2",
		Incarnation: n2.identity.Incarnation,
		Cluster:     n2.identity.ClusterID(),
		StartCount:  1 << 40,
	}
	for name, config := range map[string]*tls.Config{
		"no TLS":         nil,
		"no certificate": {},
		"another CA":     certFromNewCA(t, "n2").Source.Client(),
		"another name":   issueCert(t, ca, "n9").Source.Client(),
	} {
		for _, forged.Purpose = range []peer.Purpose{
			peer.PurposeRaft,
			peer.PurposeCall,
			peer.PurposeBootstrap,
			peer.PurposeIdentify,
			peer.PurposeProbe,
			peer.PurposeJoin,
		} {
			result := sendHandshake(t, n1.addr, config, forged)
			// There is no response if TLS itself has failed.
			if result != "" {
				assert.Contains(t, result, "certificate", "%s, %s", name, forged.Purpose)
			}
			assert.NotContains(t, result, forged.Cluster, "%s, %s", name, forged.Purpose)
		}
	}

	// The dialing side checks the name too.
	genuine := ps.security["n2"]
	ps.security["n2"] = issueCert(t, ca, "n8")
	forger := ps.open("n2", n2.dir)
	_, err := n1.dialRaft(t, "n2")
	require.ErrorContains(t, err, `not for "n2"`)
	forger.close()

	ps.security["n2"] = genuine
	conn, err := ps.open("n2", n2.dir).dialRaft(t, "n1")
	if err != nil {
		t.Fatalf("Dial() by the real member = %v, want nil", err)
	}
	_ = conn.Close()
}

// sendHandshake returns the full response of the port at addr to h. config is nil for no TLS.
func sendHandshake(t *testing.T, addr string, config *tls.Config, h peer.Handshake) string {
	t.Helper()
	text, err := json.Marshal(h)
	require.NoError(t, err)
	conn, err := net.Dial("tcp", addr)
	require.NoError(t, err)
	defer conn.Close()
	if config != nil {
		conn = tls.Client(conn, &tls.Config{Certificates: config.Certificates, InsecureSkipVerify: true})
	}
	_ = conn.SetDeadline(time.Now().Add(polltest.Limit()))
	_, _ = conn.Write(append(binary.BigEndian.AppendUint32([]byte("LNP2"), uint32(len(text))), text...))
	result, err := io.ReadAll(conn)
	if errors.Is(err, os.ErrDeadlineExceeded) {
		t.Error("connection was not closed")
	}
	return string(result)
}

// recordingConn is a connection that records what is written to it.
type recordingConn struct {
	net.Conn
	sent *logtest.Buffer
}

func (r recordingConn) Write(b []byte) (int, error) {
	_, _ = r.sent.Write(b)
	return r.Conn.Write(b)
}

// The test records a handshake of n2, restarts n2, and replays the recording to n1. Without TLS, n1 rejects it for its
// old start count. Once n1 requires TLS, it rejects it for being plain text.
func TestHandshakeRejectsReplay(t *testing.T) {
	sent := &logtest.Buffer{}
	ps := newPeers(t, "n1", "n2")
	n1 := ps.open("n1", memdir.New(t))
	n2 := ps.open("n2", memdir.New(t))
	ps.mustBootstrap(n1, n2)
	n2.close()
	ps.dial = func(ctx context.Context, addr string) (net.Conn, error) {
		conn, err := (&net.Dialer{}).DialContext(ctx, "tcp", addr)
		return recordingConn{conn, sent}, err
	}
	connect := func() {
		t.Helper()
		n2 = ps.open("n2", n2.dir)
		conn, err := n2.dialRaft(t, "n1")
		require.NoError(t, err)
		_ = conn.Close()
		n2.close()
	}
	connect()
	replayed := sent.String()
	ps.dial = nil
	connect() // a later start
	replay := func() string {
		t.Helper()
		conn, err := net.Dial("tcp", n1.addr)
		require.NoError(t, err)
		defer conn.Close()
		_, _ = io.WriteString(conn, replayed)
		_ = conn.SetReadDeadline(time.Now().Add(polltest.Limit()))
		result, err := io.ReadAll(conn)
		if errors.Is(err, os.ErrDeadlineExceeded) {
			t.Error("connection was not closed")
		}
		return string(result)
	}
	if result := replay(); !strings.Contains(result, "a later start was seen") {
		t.Errorf("replay without TLS = %q, want a rejection citing a later start", result)
	}
	n1.close()
	ps.security = map[string]*peer.Security{"n1": certFromNewCA(t, "n1")}
	n1 = ps.open("n1", n1.dir)
	if result := replay(); !strings.Contains(result, "requires") || strings.Contains(result, "membership") {
		t.Errorf("replay with TLS = %q, want a TLS rejection without the membership", result)
	}
}

// TestSlowHandshakesDoNotBlockPeers opens many connections that send a partial handshake, or
// send a large one slowly.
func TestSlowHandshakesDoNotBlockPeers(t *testing.T) {
	testsize.Full(t, "waits for handshakes to time out")
	ps := newPeers(t, "n1", "n2")
	ps.timeout = peer.DefaultTimeout
	n1 := ps.open("n1", memdir.New(t))
	n2 := ps.open("n2", memdir.New(t))
	ps.mustBootstrap(n1, n2)
	head := binary.BigEndian.AppendUint32([]byte("LNP2"), 64<<10) // the maximum size
	const startOfTLSRecord = "\x16\x03\x01"
	var slow []net.Conn
	for _, partial := range []string{
		"",
		"L",
		string(head),
		string(head) + `{"id":"` + strings.Repeat("n", 60_000),
		startOfTLSRecord,
	} {
		for range 20 {
			conn, err := net.Dial("tcp", n1.addr)
			require.NoError(t, err)
			defer conn.Close()
			if _, err := io.WriteString(conn, partial); err != nil {
				t.Fatal(err)
			}
			slow = append(slow, conn)
		}
	}
	conn, err := n2.dialRaft(t, "n1")
	if err != nil {
		t.Fatalf("Dial() during slow handshakes: %v", err)
	}
	defer conn.Close()
	for _, c := range slow { // these time out, but the peer's connection does not
		_ = c.SetReadDeadline(time.Now().Add(polltest.Limit()))
		if _, err := io.ReadAll(c); errors.Is(err, os.ErrDeadlineExceeded) {
			t.Fatal("incomplete handshake did not time out")
		}
	}
	_ = conn.SetReadDeadline(time.Now().Add(10 * time.Millisecond))
	if _, err := conn.Read(make([]byte, 1)); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("Read() on the peer's connection = %v, want a timeout on an open connection", err)
	}
}
