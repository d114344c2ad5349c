package peer

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
)

// Purpose is the purpose of a connection between two nodes.
type Purpose string

// The purposes.
const (
	// PurposeRaft carries raft's messages.
	PurposeRaft Purpose = "raft"
	// PurposeCall carries gRPC: calls forwarded to the leader, and the status of members.
	PurposeCall Purpose = "call"
	// PurposePing carries the pings of the failure detector.
	PurposePing Purpose = "ping"
	// PurposeBootstrap ends after the handshake, which nodes use to bootstrap a cluster.
	PurposeBootstrap Purpose = "bootstrap"
	// PurposeIdentify ends after the handshake, which shows the identity of the node at an
	// address.
	PurposeIdentify Purpose = "identify"
	// PurposeProbe carries only further handshakes, with which members report their progress.
	PurposeProbe Purpose = "probe"
	// PurposeJoin is a handshake-only connection that requests membership.
	PurposeJoin Purpose = "join"
)

// Handshake is the first message of both sides of a connection between nodes.
//
// On the wire, it is handshakeMagic (4 bytes), the length of the rest (4 bytes), and this struct as JSON. The
// fields from ID to Lineage identify the sender and its start, and are explained at [Identity].
type Handshake struct {
	// Cluster is the cluster's ID; empty before the bootstrap is done.
	Cluster      string  `json:"cluster,omitempty"`
	ID           string  `json:"id"`
	Incarnation  string  `json:"incarnation"`
	StartCount   uint64  `json:"start_count"`
	ProcessNonce string  `json:"process_nonce"`
	Lineage      Lineage `json:"lineage,omitempty"`
	Purpose      Purpose `json:"purpose"`
	APIAddr      string  `json:"api_addr"`
	// A data directory that was replaced with an older copy is "rolled back". Progress and Resumed let the receiver
	// detect that of the sender. LastStarts, the members' starts that the sender has seen, lets it detect that of
	// itself. Vouchers prove that the sender is a member. All four are copied from the sender's [Identity].
	Progress   uint64               `json:"progress,omitempty"`
	Resumed    []uint64             `json:"resumed,omitempty"`
	Vouchers   []Voucher            `json:"vouchers,omitempty"`
	LastStarts map[string]LastStart `json:"last_starts,omitempty"`
	// Committed is the highest log index that the node knows to be committed.
	Committed uint64 `json:"committed,omitempty"`
	// Issued, in the response to PurposeJoin, are the vouchers for a node that has been added.
	Issued []Voucher `json:"issued,omitempty"`
	// PeerAddr is the address at which other nodes reach this one.
	PeerAddr string `json:"peer_addr,omitempty"`
	// Membership is the newest one that the node knows; nil before it belongs to a cluster.
	Membership *Membership `json:"membership,omitempty"`
	// EntryVersion is the newest format of log entries that the node supports.
	EntryVersion uint64 `json:"entry_version"`
	// TestClock is [PortConfig.TestClock] of the node.
	TestClock bool `json:"test_clock,omitempty"`
	// Bootstrap is the node's state of the bootstrap.
	Bootstrap *BootstrapView `json:"bootstrap,omitempty"`
	// Rejection is set in a response to explain why the connection is rejected.
	Rejection string `json:"rejection,omitempty"`
}

// RejectedError means that the other node, or this one, has rejected the connection.
type RejectedError struct {
	ID     string // the other node
	Reason string
}

func (e *RejectedError) Error() string {
	return fmt.Sprintf("connection with node %q rejected: %s", e.ID, e.Reason)
}

const (
	// handshakeMagic is "LNP2". Change it when a JSON key is renamed, or nodes of different versions would silently
	// ignore each other's value.
	handshakeMagic    = 0x4c4e5032
	maxHandshakeBytes = 64 << 10
)

var errNotAPeer = errors.New("not a leasenode peer: bad handshake")

func writeHandshake(w io.Writer, h Handshake) error {
	body, err := json.Marshal(h)
	if err != nil {
		return fmt.Errorf("encode the handshake: %w", err)
	}
	if len(body) > maxHandshakeBytes {
		return fmt.Errorf("handshake of %d bytes exceeds the limit of %d", len(body), maxHandshakeBytes)
	}
	frame := binary.BigEndian.AppendUint32(nil, handshakeMagic)
	frame = binary.BigEndian.AppendUint32(frame, uint32(len(body)))
	_, err = w.Write(append(frame, body...))
	return err
}

// readHandshake reads exactly one handshake, and nothing that follows it.
func readHandshake(r io.Reader) (Handshake, error) {
	var head [8]byte
	if _, err := io.ReadFull(r, head[:]); err != nil {
		return Handshake{}, fmt.Errorf("read the handshake: %w", err)
	}

	size := binary.BigEndian.Uint32(head[4:])
	if binary.BigEndian.Uint32(head[:4]) != handshakeMagic || size > maxHandshakeBytes {
		return Handshake{}, errNotAPeer
	}

	body := make([]byte, size)
	if _, err := io.ReadFull(r, body); err != nil {
		return Handshake{}, fmt.Errorf("read the handshake: %w", err)
	}

	var h Handshake
	if err := json.Unmarshal(body, &h); err != nil {
		return Handshake{}, errNotAPeer
	}
	return h, nil
}
