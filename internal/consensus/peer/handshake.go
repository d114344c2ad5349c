package peer

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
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
// It says who the sender is. Many fields serve to detect a node that runs on an older copy of its data directory, such
// as a restored disk snapshot. Such a node has forgotten votes and log entries, so it must not take part in Raft.
//
// On the wire, it is handshakeMagic (4 bytes), the length of the rest (4 bytes), and this struct as JSON.
type Handshake struct {
	// The sender and its data directory.
	Cluster     string `json:"cluster,omitempty"` // the cluster's ID; empty before the bootstrap is done
	ID          string `json:"id"`                // the node's name
	Incarnation string `json:"incarnation"`       // the ID of the directory

	// The sender's process. Each start of the node gets the next number and a random ID, so two copies of a directory
	// that both reach start 5 still have different IDs.
	StartCount   uint64  `json:"start_count"`       // the number of this start
	ProcessNonce string  `json:"process_nonce"`     // the random ID of this start
	Lineage      Lineage `json:"lineage,omitempty"` // identifies the recent starts

	Purpose Purpose `json:"purpose"`
	APIAddr string  `json:"api_addr"`

	// The sender's applied log index. If the receiver saw the sender at index 900, and a later start of the sender has
	// resumed at 500, that start ran on an older copy.
	Progress uint64   `json:"progress,omitempty"` // now
	Resumed  []uint64 `json:"resumed,omitempty"`  // at each recent start

	// Vouchers are signed statements by which members have admitted the sender. They prove its membership to a node
	// that was down when the sender was added.
	Vouchers []Voucher `json:"vouchers,omitempty"`
	// LastStarts has the latest start of each member that the sender has seen. The receiver looks itself up there. If
	// it finds a start that its own directory does not know of, it is running on an older copy.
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

// handshake returns the part of a handshake that comes from the identity.
func (i *Identity) handshake() Handshake {
	i.mu.Lock()
	defer i.mu.Unlock()
	return Handshake{
		ID:           i.ID,
		Incarnation:  i.Incarnation,
		StartCount:   i.StartCount,
		ProcessNonce: i.ProcessNonce,
		Lineage:      i.Lineage,
		Progress:     i.Progress,
		Resumed:      i.Resumed,
		LastStarts:   maps.Clone(i.LastStarts),
		Vouchers:     i.Vouchers,
	}
}
