package sendbudget

import (
	"runtime"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/proto"
)

// Message encodes a response for gRPC. It counts as unread until gRPC has written it to the
// connection.
func (c *ResponseConn) Message(response proto.Message) (*Message, error) {
	data, err := Encode(response)
	if err != nil {
		return nil, err
	}
	w := &unreadResponse{conn: c, bytes: cap(data) + OverheadBytes}
	c.Add(w.bytes)
	m := &Message{data: data, pool: w}
	// If the client cancels the call at this moment, gRPC may drop the message without calling Put. The
	// response then stops counting when the garbage collector frees m.
	runtime.AddCleanup(m, (*unreadResponse).stopCounting, w)
	return m, nil
}

// unreadResponse tracks a response that gRPC has not written yet. gRPC does not report the write, but it then
// returns the response's buffer to its pool. So an unreadResponse poses as that pool.
type unreadResponse struct {
	conn  *ResponseConn
	bytes int
	ended atomic.Bool
}

var _ mem.BufferPool = (*unreadResponse)(nil)

// Get implements [mem.BufferPool]. gRPC does not use it.
func (w *unreadResponse) Get(length int) *[]byte {
	b := make([]byte, length)
	return &b
}

// Put implements [mem.BufferPool]. gRPC calls it when it is done with the response.
func (w *unreadResponse) Put(*[]byte) { w.stopCounting() }

// stopCounting stops counting the response. It is idempotent.
func (w *unreadResponse) stopCounting() {
	alreadyEnded := w.ended.Swap(true)
	if alreadyEnded {
		return
	}
	b := w.conn.budget
	b.mu.Lock()
	defer b.mu.Unlock()
	w.conn.readAt = time.Now()
	w.conn.addLocked(-w.bytes)
}
