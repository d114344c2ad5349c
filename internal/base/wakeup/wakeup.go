// Package wakeup wakes a goroutine that waits on a channel. It imports nothing.
package wakeup

// Signal wakes the receiver of c, which must have capacity one. It never blocks; pending signals
// are coalesced.
func Signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
