package handover

import (
	"time"
)

// overlapMemory is how long [Key.Cost] remembers that two long requests of a key have overlapped, and expects
// that to happen again. It spans two long polls of the usual 30 s.
const overlapMemory = time.Minute

// Cost is what a move is expected to do to the users of a key. Lower is better.
type Cost uint8

// The costs.
const (
	Free         Cost = iota // the key is unused
	Delays                   // it has only short requests
	Waits                    // it has one long request, which may end in time
	CutsStreams              // it has a stream, or a request that has lasted like one
	CutsRequests             // its long requests overlap, so one is always in progress
	Costs                    // the number of costs
)

// Cost returns the cost of a move that would wait for up to timeout.
func (k *Key) Cost(now, timeout time.Duration) Cost {
	oldest := k.requests.Front()
	// If the second oldest request is long, so is the oldest, and the two overlap.
	overlapping := oldest != nil && (now < k.overlapsUntil || isLong(oldest.Next(), now))
	endless := oldest != nil && now-useOf(oldest).began >= timeout
	switch {
	case overlapping:
		return CutsRequests
	case k.streams > 0 || endless:
		return CutsStreams
	case k.hasLongRequest(now):
		return Waits
	case oldest != nil:
		return Delays
	default:
		return Free
	}
}
