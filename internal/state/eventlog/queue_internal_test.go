package eventlog

import "testing"

func TestQueueDoesNotCountDroppedEntries(t *testing.T) {
	q := newQueue(100)
	q.invalidate()
	q.add([]AppliedEntry{{Index: 1, Bytes: 60}})
	q.revalidate()
	q.add([]AppliedEntry{{Index: 2, Bytes: 60}})
	if _, result := q.pop(); result != popped {
		t.Error("the queue overflowed with 60 of 100 bytes")
	}
}
