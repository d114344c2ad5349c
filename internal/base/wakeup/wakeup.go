// Package wakeup wakes a goroutine that waits on a channel. It imports nothing.
package wakeup

// Signal wakes the receiver of c, which has a buffer of one. It never blocks: signals that come
// before the receiver looks count as one.
func Signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
