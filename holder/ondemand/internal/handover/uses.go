package handover

import (
	"container/list"
	"time"
)

// Use is a request or a stream.
type Use struct {
	began   time.Duration
	request *list.Element // nil for a stream
}

func (u *Use) becomesLongAt() time.Duration { return u.began + ShortRequest }

func useOf(e *list.Element) *Use { return e.Value.(*Use) }

// isLong reports whether e, an element of Key.requests or nil, is a long request.
func isLong(e *list.Element, now time.Duration) bool {
	return e != nil && now >= useOf(e).becomesLongAt()
}

// Requests counts the requests in progress.
func (k *Key) Requests() int { return k.requests.Len() }

// InUse reports whether a request or a stream is open.
func (k *Key) InUse() bool { return k.requests.Len()+k.streams > 0 }

// Begin adds a request. The key must admit it.
func (k *Key) Begin(now time.Duration) *Use {
	u := &Use{began: now}
	u.request = k.requests.PushBack(u)
	return u
}

// Stream turns an open request into a stream.
func (k *Key) Stream(u *Use) {
	if u.request != nil {
		k.requests.Remove(u.request)
		u.request = nil
		k.streams++
	}
}

// End removes a request or a stream. Call it once for each.
func (k *Key) End(u *Use, now time.Duration) {
	if u.request == nil {
		k.streams--
		return
	}
	k.requests.Remove(u.request)
	if now >= u.becomesLongAt() {
		k.longRequestEnded(u, now)
	}
}

// longRequestEnded records that u has overlapped with another long request, or else applies [Move.Extension].
func (k *Key) longRequestEnded(u *Use, now time.Duration) {
	k.slowestRequest = max(k.slowestRequest, now-u.began)
	if k.hasLongRequest(now) {
		k.overlapsUntil = now + overlapMemory
	} else if k.move.Extension > 0 {
		k.move.Deadline = now + k.move.Extension
	}
}

func (k *Key) hasLongRequest(now time.Duration) bool { return isLong(k.requests.Front(), now) }
