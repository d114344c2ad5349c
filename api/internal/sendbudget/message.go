package sendbudget

import (
	"fmt"

	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/proto"
)

const (
	// OverheadBytes is the approximate memory of a pending message in addition to its bytes.
	OverheadBytes = 512
	// minPooledBytes is the smallest buffer that gRPC returns to its pool after writing it. That is how a
	// budget learns of the write, so no buffer may be smaller.
	minPooledBytes = 1<<10 + 1
)

// Message is an encoded message that counts until gRPC has written it.
type Message struct {
	data []byte
	pool mem.BufferPool // learns that gRPC has written it
}

// Encode marshals m into a new buffer, for [Reservation.Message].
func Encode(m proto.Message) ([]byte, error) {
	buffer := make([]byte, 0, max(proto.Size(m), minPooledBytes))
	data, err := proto.MarshalOptions{}.MarshalAppend(buffer, m)
	if err != nil {
		return nil, fmt.Errorf("encode response: %w", err)
	}
	return data, nil
}

// Buffers returns the message for gRPC's codec.
func (m *Message) Buffers() mem.BufferSlice {
	return mem.BufferSlice{mem.NewBuffer(&m.data, m.pool)}
}
