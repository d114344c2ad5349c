package proxy

// An HTTP/2 peer can send a whole window of a body that nobody is reading, and net/http keeps that in memory. So a window
// counts toward its request's place from the admission on. A request for which there is no memory is refused then, and
// none is cut later.

// An HTTP/2 connection reopens its window only as handlers read. So it must have room for the windows of all its
// streams, or one tenant's unread upload would block the others. net/http documents less than 4 MiB, but accepts more,
// as TestUnreadUploadsBlockNoOtherStream checks.
const maxStreams = 250

const (
	minWindow = 64 << 10 // a client may send that much before it knows our settings
	maxWindow = 1 << 20
	// memoryPerWindow leaves a key about a thousand streams in both directions, or more.
	memoryPerWindow = 8192
)

// streamWindow returns the most that a request's body, or a gRPC response, can bring in one round trip. memory is in
// bytes, and 0 if it is unknown.
func streamWindow(memory int64) int64 {
	if memory == 0 {
		return maxWindow
	}
	return min(max(memory/memoryPerWindow, minWindow), maxWindow)
}

// uploadWindow returns how much of the body of req can be unread.
func (a *admission) uploadWindow(req *request) int64 {
	switch {
	case req.in.ProtoMajor != 2 || !req.isStreamed():
		return 0
	case req.in.ContentLength < 0:
		return a.window
	default:
		return min(req.in.ContentLength, a.window)
	}
}

// trackWindow gives the window of an admitted request back at the end of its body. It must precede any read.
func (a *admission) trackWindow(req *request) {
	if bytes := a.uploadWindow(req); bytes > 0 {
		req.body.atEnd = func() { a.shrink(req, bytes) }
	}
}
