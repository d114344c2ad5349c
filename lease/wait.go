package lease

import "time"

// MaxWait is the maximum [AcquireRequest.Wait].
const MaxWait = 10 * time.Minute

// WaitersRequest requests a page of a key's wait queue.
type WaitersRequest struct {
	Key string
	// Skip is the number of waiters to skip, from 0 to 10,000.
	Skip int
	// PageSize is at most [MaxPageSize]. Zero means [DefaultPageSize].
	PageSize int
}

// WaitersPage is a snapshot of part of a wait queue, in grant order. The queue lives in the
// leader's memory, so after a leader change it is empty until the waiters poll again.
type WaitersPage struct {
	Waiters []Waiter
	// Total is the length of the whole queue.
	Total int
}

// Waiter is a queued acquire. Its request ID is omitted, because anyone who knows it can claim the
// grant.
type Waiter struct {
	// Position is 1 for the head of the queue.
	Position int
	Owner    string
	// Waited is the time spent waiting, including the time that the waiter reports for previous
	// leaders.
	Waited time.Duration
	// Absent reports that the waiter has no open poll, because it is between polls or has gone.
	// Grants skip absent waiters.
	Absent bool
}
