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
	// maxReplyBytes is the size at which a message takes no further reply.
	maxReplyBytes = 256 << 10
	// minCountedBytes is the size from which a message counts as unread while gRPC has it. A
	// stream has one that is smaller at most.
	minCountedBytes = 4 << 10
	// countStep is how exactly the waiting replies count. Most are sent at once, and should not
	// cost a lock that all streams share.
	countStep = 64 << 10
)

// Unread counts the replies that the client of a stream has not read. Its methods are safe for
// concurrent use.
type Unread interface {
	// Add counts that many more bytes, or fewer if bytes is below 0.
	Add(bytes int)
	// Message returns replies as a message for [grpc.ServerStream], which counts until gRPC has
	// written it to the connection.
	Message(replies *leasepb.ReplyBatch) any
}

// replyQueue has the replies that wait to be sent on one stream.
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

// countLocked returns what has to be added to unread.
func (q *replyQueue) countLocked() int {
	more := q.bytes/countStep*countStep - q.counted
	q.counted += more
	return more
}

// count is called without the lock, since unread may close slow connections.
func (q *replyQueue) count(more int) {
	if more != 0 && q.unread != nil {
		q.unread.Add(more)
	}
}

// sendLoop sends replies until ctx ends. It leaves the end of the stream to the receiver.
func (q *replyQueue) sendLoop(ctx context.Context, under grpc.BidiStreamingServer[leasepb.CallBatch, leasepb.ReplyBatch]) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-q.wake:
		}
		runtime.Gosched() // lets the other calls of the same log entry add their replies
		for message, bytes := q.next(); message != nil; message, bytes = q.next() {
			replies := len(message.GetReplies())
			if q.send(under, message, bytes) != nil {
				return
			}
			for range replies { // message is not used again, so that its memory goes once it is encoded
				<-q.slots
			}
		}
	}
}

// send sends message, which has that many bytes.
func (q *replyQueue) send(under grpc.BidiStreamingServer[leasepb.CallBatch, leasepb.ReplyBatch], message *leasepb.ReplyBatch, bytes int) error {
	if q.unread == nil || bytes < minCountedBytes {
		return under.Send(message)
	}
	return under.SendMsg(q.unread.Message(message))
}

// drop gives up what is not sent, when the stream has ended.
func (q *replyQueue) drop() {
	q.mu.Lock()
	q.queue, q.bytes = nil, 0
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
	if q.queue = q.queue[n:]; len(q.queue) == 0 {
		q.queue = nil
	}
	q.bytes -= bytes
	more := q.countLocked()
	q.mu.Unlock()
	q.count(more)
	return message, bytes
}
