package ondemand

import "time"

// provisionalIdle is how long a provisional key is kept without a caller. It lets a client repeat a rejected request
// with its credentials, or a peer forward the request for which it has assigned the key.
const provisionalIdle = 5 * time.Second

// Approve records that the key of a local route is a real one, so that it is no longer provisional; see
// [Config.SpareKeys]. It has no effect on a remote route, or after [Route.Done].
func (r *Route[T]) Approve() {
	a := r.local
	if a == nil {
		return
	}
	a.replica.mu.Lock()
	defer a.replica.mu.Unlock()
	if r.use != nil && a.idle.provisional {
		a.replica.keys.approve(a)
		a.replica.displaceExcessLocked()
	}
}

// approve requires that a is not idle.
func (t *keyTable[T]) approve(a *activation[T]) {
	a.idle.provisional = false
	delete(t.provisional, a)
}

// displaceExcessLocked stops idle keys while more than MaxKeys approved ones are staying.
func (r *Replica[T]) displaceExcessLocked() {
	for r.keys.staying()-len(r.keys.provisional) > r.config.MaxKeys && !r.keys.idle.empty() {
		r.keys.idle.takeOldest().stopLocked(ReasonDisplaced)
	}
}
