package core

import "time"

// timePerByte sets the lowest sustained rate of a client to 500 bytes per second, as Apache's
// mod_reqtimeout does.
const timePerByte = time.Second / 500

// Allowance tracks how long a client has made a request wait. Each byte that it transfers earns some
// time back, so a slow link can take as long as it needs, but an occasional byte does not help. The
// zero value is for a new request.
type Allowance struct{ used time.Duration }

// Transfer is what a client has done since the previous tick.
type Transfer struct {
	Bytes int64
	// Blocked means that the request is now waiting for the client to send or receive.
	Blocked bool
}

// Tick records that [TickInterval] has passed.
func (a *Allowance) Tick(t Transfer) {
	if t.Blocked {
		a.used += TickInterval
	}
	a.used = max(0, a.used-time.Duration(t.Bytes)*timePerByte)
}

// Exceeds reports whether the client has used more than timeout.
func (a Allowance) Exceeds(timeout time.Duration) bool { return a.used > timeout }
