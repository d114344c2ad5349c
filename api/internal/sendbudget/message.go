package sendbudget

import (
	"fmt"

	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/proto"
)

// A response uses memory until gRPC has written it, and must count against its budget for that long. gRPC has no
// callback for the write, but it then returns the buffer to the buffer's pool. So each [Message] has a pool of its own,
// whose Put method tells the budget that the message is gone.

const (
	// OverheadBytes is the approximate memory of a pending message in addition to its bytes.
	OverheadBytes = 512
	// minPooledBytes is the minimum capacity of a message's buffer. gRPC does not return a smaller one to its pool.
	minPooledBytes = 1<<10 + 1
)

// Message is an encoded response that counts against a budget until gRPC has written it.
type Message struct {
	data []byte
	pool mem.BufferPool // gRPC calls its Put after the write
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
