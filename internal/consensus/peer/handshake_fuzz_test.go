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
)

// FuzzHandshake sends arbitrary handshakes to a member. It reads no more than that message,
// and accepts only members.
func FuzzHandshake(f *testing.F) {
	identity, err := OpenIdentity(f.TempDir(), "n1")
	require.NoError(f, err)
	members := InitialMembership(Table{{
		ID:          "n1",
		Incarnation: identity.Incarnation,
		Addr:        "a:1",
	}, {ID: "n2", Incarnation: "i2", Addr: "a:2"}})
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(f, err)
	port := OpenPort(PortConfig{
		Identity: identity,
		Listener: listener,
		Logger:   hclog.NewNullLogger(),
		Dial:     func(context.Context, string) (net.Conn, error) { return nil, errors.New("unreachable") },
	})
	f.Cleanup(func() { _ = port.Close() })
	port.Serve(members)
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
		rest := bytes.NewReader(append(frame, "rest"...))
		h, err := readHandshake(rest)
		if rest.Len() != len("rest") {
			t.Fatalf("readHandshake() left %d bytes, want 4", rest.Len())
		}
		if err != nil {
			return
		}

		client, server := net.Pipe()
		defer client.Close()
		go func() {
			_ = client.SetDeadline(time.Now().Add(10 * time.Second))
			_, _ = client.Write(frame)
			_, _ = io.Copy(io.Discard, client)
		}()
		got, err := port.respond(server)
		_ = server.Close()
		if err == nil && !reflect.DeepEqual(got, h) {
			t.Errorf("readHandshake() = %+v, respond() = %+v; want them equal", h, got)
		}

		if err == nil && port.listeners[got.Purpose] != nil && !port.membership().Has(got.ID, got.Incarnation) { // it may have sent a newer one
			t.Errorf("accepted non-member %+v", got)
		}
	})
}
