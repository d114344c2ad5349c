package callstream

import (
	"context"
	"runtime"
	"sync"

	"google.golang.org/grpc"

	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/internal/rpc/streampb"
)

const (
	// maxReplyBytes is the size at which a batch of replies is full.
	maxReplyBytes = 256 << 10
	// minCountedBytes is the smallest message that counts as unread while gRPC holds it. Smaller ones are not
	// worth the accounting, because gRPC's flow control soon blocks further sends.
	minCountedBytes = 4 << 10
	// countStep is the unit in which the size of the queue is reported to [Unread]: 63 KiB count as 0, and 70
	// KiB as 64. A report takes a lock that all streams share, and a short queue never needs one.
	countStep = 64 << 10
)

// Unread counts the replies that the client of a stream has not read. Its methods are safe for
// concurrent use.
type Unread interface {
	// Add adjusts the count by bytes, which may be negative.
	Add(bytes int)
	// Message returns replies as a message for [grpc.ServerStream], which counts until gRPC has
	// written it to the connection.
	Message(replies *streampb.ReplyBatch) any
}

// replyQueue collects the replies of one stream on the server, and sends them in batches. It
// reports their size to [Unread], so that the node can limit the memory of a client that does not
// read.
//
// The workers of the stream call add, and one goroutine runs sendLoop. A reply counts as unread in two phases:
// through Unread.Add while it is queued here, and through Unread.Message while gRPC holds it.
type replyQueue struct {
	wake chan struct{} // has a token when there may be replies
	// slots limits the calls in progress. [serverCalls.receive] puts a token in for each call, and sendLoop
	// takes it out once the reply is sent. So a client that reads no replies gets no more calls handled.
	slots  chan struct{}
	unread Unread // nil if the replies are not counted

	mu      sync.Mutex
	queue   []*streampb.Reply
	bytes   int // of queue
	counted int // how much of bytes has been reported to unread
}

func bytesOf(reply *streampb.Reply) int { return len(reply.GetResponse()) + len(reply.GetStatus()) }

func (q *replyQueue) add(reply *streampb.Reply) {
	q.mu.Lock()
	q.queue = append(q.queue, reply)
	q.bytes += bytesOf(reply)
	change := q.recountLocked()
	q.mu.Unlock()
	q.report(change)
	wakeup.Signal(q.wake)
}

// recountLocked sets counted to the size of the queue, rounded down to countStep, and returns the
// change. The caller must pass that to report after unlocking.
func (q *replyQueue) recountLocked() int {
	rounded := q.bytes / countStep * countStep
	change := rounded - q.counted
	q.counted = rounded
	return change
}

// report passes a change to unread. Call it without the lock, because unread may close slow
// connections.
func (q *replyQueue) report(change int) {
	if change != 0 && q.unread != nil {
		q.unread.Add(change)
	}
}

// sendLoop sends replies until ctx ends or a send fails. It need not report a failure, because Recv in
// [Server.Stream] then fails too, and ends the stream.
func (q *replyQueue) sendLoop(
	ctx context.Context,
	stream grpc.BidiStreamingServer[streampb.CallBatch, streampb.ReplyBatch],
) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-q.wake:
		}
		// Calls that Raft has committed together finish together. Let the others add their replies, so that
		// they share a message.
		runtime.Gosched()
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
	stream grpc.BidiStreamingServer[streampb.CallBatch, streampb.ReplyBatch],
	message *streampb.ReplyBatch,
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
	change := q.recountLocked()
	q.mu.Unlock()
	q.report(change)
}

// next returns the next message and its size, or nil if there are no replies.
func (q *replyQueue) next() (message *streampb.ReplyBatch, bytes int) {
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

	message = &streampb.ReplyBatch{Replies: q.queue[:n:n]}
	q.queue = q.queue[n:]
	if len(q.queue) == 0 {
		q.queue = nil
	}

	q.bytes -= bytes
	change := q.recountLocked()
	q.mu.Unlock()
	q.report(change)
	return message, bytes
}
