package peer

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"reflect"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/polltest"
)

// FuzzHandshake sends arbitrary handshakes to the peer port of n1, whose cluster also has the member n2. The port must
// not read beyond the handshake, and must give a connection for Raft, calls or pings only to a member.
func FuzzHandshake(f *testing.F) {
	identity, err := OpenIdentity(f.TempDir(), "n1")
	require.NoError(f, err)
	members := InitialMembership(Table{
		{ID: "n1", Incarnation: identity.Incarnation, Addr: "a:1"},
		{ID: "n2", Incarnation: "i2", Addr: "a:2"},
	})
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(f, err)
	port := OpenPort(PortConfig{
		Identity: identity,
		Listener: listener,
		Timeout:  polltest.Limit(),
		Logger:   hclog.NewNullLogger(),
		Dial:     func(context.Context, string) (net.Conn, error) { return nil, errors.New("unreachable") },
	})
	f.Cleanup(func() { _ = port.Close() })
	port.Serve(members)

	// The seeds are variations of a valid handshake from n2.
	member := Handshake{
		Cluster:      members.ClusterID(),
		ID:           "n2",
		Incarnation:  "i2",
		StartCount:   1,
		ProcessNonce: "p",
		Purpose:      PurposeRaft,
	}
	for _, change := range []func(*Handshake){
		func(*Handshake) {},
		func(h *Handshake) { h.ID = "n3" },
		func(h *Handshake) { h.Purpose = PurposeProbe },
		func(h *Handshake) { h.Purpose = PurposeJoin },
		func(h *Handshake) {
			h.Purpose = PurposeBootstrap
			h.Cluster = ""
			h.Bootstrap = &BootstrapView{}
		},
		func(h *Handshake) { h.Membership = &members },
		func(h *Handshake) {
			h.ID = "n\u202e2\x00"
			h.PeerAddr = "[::1]:1"
		},
	} {
		h := member
		change(&h)
		var sent bytes.Buffer
		require.NoError(f, writeHandshake(&sent, h))
		const headerBytes = 8 // the magic and the length
		f.Add(sent.Bytes()[headerBytes:])
	}

	f.Fuzz(func(t *testing.T, body []byte) {
		body = body[:min(len(body), maxHandshakeBytes)]
		frame := binary.BigEndian.AppendUint32(nil, handshakeMagic)
		frame = binary.BigEndian.AppendUint32(frame, uint32(len(body)))
		frame = append(frame, body...)

		// Parse the handshake, and check that the bytes after it stay unread.
		rest := bytes.NewReader(append(frame, "rest"...))
		h, err := readHandshake(rest)
		if rest.Len() != len("rest") {
			t.Fatalf("readHandshake() left %d bytes, want 4", rest.Len())
		}
		if err != nil {
			return
		}

		// Send it to the port.
		client, server := net.Pipe()
		defer client.Close()
		go func() {
			_ = client.SetDeadline(time.Now().Add(polltest.Limit()))
			_, _ = client.Write(frame)
			_, _ = io.Copy(io.Discard, client)
		}()
		got, err := port.respond(server)
		_ = server.Close()
		if err == nil && !reflect.DeepEqual(got, h) {
			t.Errorf("readHandshake() = %+v, respond() = %+v; want them equal", h, got)
		}

		// Compare with the port's current membership, because a handshake can bring a newer one.
		onlyForMembers := port.listeners[got.Purpose] != nil
		if err == nil && onlyForMembers && !port.membership().Has(got.ID, got.Incarnation) {
			t.Errorf("accepted non-member %+v", got)
		}
	})
}
