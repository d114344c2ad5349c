package peer

import "time"

// This file has what [senderConn] and [receiverConn] share. They replace raft's fixed deadlines, which a large request
// on a slow link could never meet (RW30 in docs/internals/raft-workarounds.md). A request may take any time, and fails
// only if it stalls.
//
// The sender cannot observe progress, because its kernel buffers megabytes. So the receiver reports it, with
// single bytes called keepalives (k):
//
//	sender    |---- request ----|
//	receiver       k    k    k    k    k    |-- response --|
//	            data arrives    | raft works |
//
// If the request's data stops arriving, the keepalives stop too. Either side closes the connection when it has waited
// a whole timeout for a byte.
//
// Raft does not tell a connection where a request begins and ends, but the direction of the data does. At the
// sender, the first Write begins a request, and the next Read ends it. At the receiver, the first Read begins it, and
// the next Write ends it.

const (
	// keepalive is the value of a keepalive byte. No response starts with it, because raft's responses begin
	// with a MessagePack string.
	keepalive            = 0
	keepalivesPerTimeout = 5
)

// keepaliveInterval returns the time between two keepalives: ackDelay (100 ms), or less if the timeout is short.
func keepaliveInterval(timeout time.Duration) time.Duration {
	return min(ackDelay, timeout/keepalivesPerTimeout)
}

// lazyTask runs a function once: in a goroutine after a delay, or inside wait if that is called sooner.
//
// The receiver sends its keepalives in such a task, and the sender reads them in one. A request that is over before the
// first keepalive is due therefore needs no goroutine.
type lazyTask struct {
	run    func() error
	timer  *time.Timer
	result chan error
}

func startLazily(delay time.Duration, run func() error) *lazyTask {
	t := &lazyTask{run: run, result: make(chan error, 1)}
	t.timer = time.AfterFunc(delay, func() { t.result <- run() })
	return t
}

// wait returns the result of the function. It must be called exactly once.
func (t *lazyTask) wait() error {
	notStarted := t.timer.Stop()
	if notStarted {
		return t.run()
	}
	return <-t.result
}
