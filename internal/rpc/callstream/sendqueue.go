package callstream

import (
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/leasenode/leasenode/internal/rpc/streampb"
)

const (
	// maxBatchBytes is the size at which a batch is full.
	maxBatchBytes = 64 << 10
	// MaxBatchCalls limits the calls in one message, including cancellations.
	MaxBatchCalls = 1000
)

// sendQueue has the calls and cancellations that a [stream] has yet to send. The mutex of that stream guards it.
type sendQueue struct {
	calls     []*pending
	withdrawn int      // how many of calls are marked as withdrawn
	cancels   []uint64 // the IDs of sent calls
}

func (q *sendQueue) add(call *pending) { q.calls = append(q.calls, call) }

func (q *sendQueue) addCancellation(id uint64) { q.cancels = append(q.cancels, id) }

func (q *sendQueue) hasCancellations() bool { return len(q.cancels) > 0 }

// withdraw keeps a queued call from being sent. Searching for it would be slow, so it is only marked.
func (q *sendQueue) withdraw(call *pending) {
	call.withdrawn = true
	q.withdrawn++
}

// compact removes the withdrawn calls if they are most of the queue. Otherwise the queue would grow with each of them
// while nothing can be sent.
func (q *sendQueue) compact() {
	if q.withdrawn > len(q.calls)/2 {
		q.calls = slices.DeleteFunc(q.calls, func(call *pending) bool { return call.withdrawn })
		q.withdrawn = 0
	}
}

// takeBatch removes the next batch, and marks its calls as sent. It returns nil if there is nothing to send.
func (q *sendQueue) takeBatch() *streampb.CallBatch {
	var batch streampb.CallBatch
	n := min(len(q.cancels), MaxBatchCalls)
	for _, id := range q.cancels[:n] {
		batch.Calls = append(batch.Calls, &streampb.Call{Id: id, Cancel: true})
	}
	q.cancels = slices.Delete(q.cancels, 0, n)

	size := 0
	taken := 0
	for _, call := range q.calls {
		if size > maxBatchBytes || len(batch.Calls) == MaxBatchCalls {
			break
		}
		taken++
		if call.withdrawn {
			q.withdrawn--
			continue
		}

		call.sent = true
		if !call.deadline.IsZero() {
			call.message.TimeoutMs = timeoutMillis(call.deadline)
		}
		size += proto.Size(&call.message)
		batch.Calls = append(batch.Calls, &call.message)
	}

	q.calls = slices.Delete(q.calls, 0, taken)
	if len(batch.Calls) == 0 {
		return nil
	}
	return &batch
}

// timeoutMillis returns the time until deadline, rounded up. It is at least 1, because 0 means no deadline.
func timeoutMillis(deadline time.Time) int64 {
	roundedUp := time.Until(deadline) + time.Millisecond - 1
	return max(1, roundedUp.Milliseconds())
}
