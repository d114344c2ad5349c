package peer

import (
	"bytes"
	"encoding/binary"
	"errors"
	"testing"
)

// Protocol 1 used other JSON keys. Decoding it would drop a rejection, and the start count that
// detects a copied data directory.
func TestHandshakeRejectsProtocol1(t *testing.T) {
	const body = `{"id":"n2","starts":7,"boot":"b","purpose":"raft","refusal":"not a member"}`
	frame := append(binary.BigEndian.AppendUint32([]byte("LNP1"), uint32(len(body))), body...)
	if h, err := readHandshake(bytes.NewReader(frame)); !errors.Is(err, errNotAPeer) {
		t.Errorf("readHandshake() = %+v, %v; want %v", h, err, errNotAPeer)
	}
}
