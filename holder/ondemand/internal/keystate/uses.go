package keystate

import (
	"container/list"
	"time"
)

// Use is a caller: a request or a stream.
type Use struct {
	began   time.Duration
	fences  int           // those of the key when it began
	request *list.Element // its place in Key.requests; nil for a stream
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

// InUseSince returns when the oldest request has begun, or now if there is none.
func (k *Key) InUseSince(now time.Duration) time.Duration {
	if oldest := k.requests.Front(); oldest != nil {
		return useOf(oldest).began
	}
	return now
}

// Begin adds a request.
func (k *Key) Begin(now time.Duration) *Use {
	u := &Use{began: now, fences: k.fences}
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
	if k.move != nil {
		k.move.noteEnd(u, now)
	}
	if now >= u.becomesLongAt() && k.hasLongRequest(now) {
		// Another long request is still running, so this key's long requests overlap. That makes it costly to move.
		k.overlapsUntil = now + overlapMemory
	}
}

// hasLongRequest reports whether any request is long. It only has to check the oldest.
func (k *Key) hasLongRequest(now time.Duration) bool { return isLong(k.requests.Front(), now) }
