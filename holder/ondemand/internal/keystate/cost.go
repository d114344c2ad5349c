package keystate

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
	Delays                   // the key has only short requests, so new requests are delayed briefly
	Waits                    // the key has one long request, which may end before the timeout
	CutsStreams              // the key has a stream, or a request that is already older than the timeout
	CutsRequests             // the key's long requests overlap, so waiting never finds a moment without one
	Costs                    // the number of costs
)

// Cost returns the cost of a move that would wait for up to timeout.
func (k *Key) Cost(now, timeout time.Duration) Cost {
	oldest := k.requests.Front()
	hasRequest := oldest != nil
	overlappedRecently := hasRequest && now < k.overlapsUntil
	overlapsNow := hasRequest && isLong(oldest.Next(), now) // if the second oldest is long, so is the oldest
	endless := hasRequest && now-useOf(oldest).began >= timeout
	switch {
	case overlappedRecently || overlapsNow:
		return CutsRequests
	case k.streams > 0 || endless:
		return CutsStreams
	case k.hasLongRequest(now):
		return Waits
	case hasRequest:
		return Delays
	default:
		return Free
	}
}
