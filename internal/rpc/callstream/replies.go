package callstream

import (
	"context"
	"runtime"
	"sync"

	"google.golang.org/grpc"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/base/wakeup"
)

const (
	// maxReplyBytes is the size at which a batch of replies is full.
	maxReplyBytes = 256 << 10
	// minCountedBytes is the smallest message that counts as unread while gRPC holds it. A stream
	// has at most one smaller message pending.
	minCountedBytes = 4 << 10
	// countStep is the granularity of accounting for queued replies. Most are sent immediately and
	// should not take a lock shared by all streams.
	countStep = 64 << 10
)

// Unread counts the replies that the client of a stream has not read. Its methods are safe for
// concurrent use.
type Unread interface {
	// Add adjusts the count by bytes, which may be negative.
	Add(bytes int)
	// Message returns replies as a message for [grpc.ServerStream], which counts until gRPC has
	// written it to the connection.
	Message(replies *leasepb.ReplyBatch) any
}

// replyQueue collects the replies of one stream on the server, and sends them in batches. It
// reports their size to [Unread], so that the node can limit the memory of a client that does not
// read.
type replyQueue struct {
	wake chan struct{} // has a token when there may be replies
	// slots has a token for each call from its arrival until its reply is sent: a client that
	// reads no replies gets no more calls handled.
	slots  chan struct{}
	unread Unread // nil if the replies are not counted

	mu      sync.Mutex
	queue   []*leasepb.Reply
	bytes   int // of queue
	counted int // the part of bytes that unread has
}

func bytesOf(reply *leasepb.Reply) int { return len(reply.GetResponse()) + len(reply.GetStatus()) }

func (q *replyQueue) add(reply *leasepb.Reply) {
	q.mu.Lock()
	q.queue = append(q.queue, reply)
	q.bytes += bytesOf(reply)
	more := q.countLocked()
	q.mu.Unlock()
	q.count(more)
	wakeup.Signal(q.wake)
}

// countLocked sets counted to the size of the queue, rounded down to countStep, and returns the
// change. The caller must pass that to count after unlocking.
func (q *replyQueue) countLocked() int {
	rounded := q.bytes / countStep * countStep
	more := rounded - q.counted
	q.counted = rounded
	return more
}

// count reports a change to unread. Call it without the lock, because unread may close slow
// connections.
func (q *replyQueue) count(more int) {
	if more != 0 && q.unread != nil {
		q.unread.Add(more)
	}
}

// sendLoop sends replies until ctx ends. It leaves the end of the stream to the receiver.
func (q *replyQueue) sendLoop(
	ctx context.Context,
	stream grpc.BidiStreamingServer[leasepb.CallBatch, leasepb.ReplyBatch],
) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-q.wake:
		}
		runtime.Gosched() // lets the other calls of the same log entry add their replies
		for {
			message, bytes := q.next()
			if message == nil {
				break
			}
			replies := len(message.GetReplies())
			if err := q.send(stream, message, bytes); err != nil {
				return
			}
			for range replies { // do not use message here, so that it can be freed once encoded
				<-q.slots
			}
		}
	}
}

// send sends message, which has that many bytes.
func (q *replyQueue) send(
	stream grpc.BidiStreamingServer[leasepb.CallBatch, leasepb.ReplyBatch],
	message *leasepb.ReplyBatch,
	bytes int,
) error {
	if q.unread == nil || bytes < minCountedBytes {
		return stream.Send(message)
	}
	return stream.SendMsg(q.unread.Message(message))
}

// drop discards the unsent replies of a stream that has ended.
func (q *replyQueue) drop() {
	q.mu.Lock()
	q.queue = nil
	q.bytes = 0
	more := q.countLocked()
	q.mu.Unlock()
	q.count(more)
}

// next returns the next message and its size, or nil if there are no replies.
func (q *replyQueue) next() (message *leasepb.ReplyBatch, bytes int) {
	q.mu.Lock()
	if len(q.queue) == 0 {
		q.mu.Unlock()
		return nil, 0
	}

	n := 0
	for n < len(q.queue) && bytes <= maxReplyBytes {
		bytes += bytesOf(q.queue[n])
		n++
	}

	message = &leasepb.ReplyBatch{Replies: q.queue[:n:n]}
	q.queue = q.queue[n:]
	if len(q.queue) == 0 {
		q.queue = nil
	}

	q.bytes -= bytes
	more := q.countLocked()
	q.mu.Unlock()
	q.count(more)
	return message, bytes
}
