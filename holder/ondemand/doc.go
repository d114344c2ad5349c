// Package ondemand places keys on the replicas of a service, keeps them balanced, and tells each
// replica where a key is. A key is activated by a request, or is listed as always active. Start with
// [Config] and [Replica.Resolve]. Package httproute builds net/http middleware on it.
//
// # Terms
//
//   - The store is the lease cluster, or a substitute for it in tests.
//   - A peer is another replica of the same service.
//   - A key is free if it has no owner, and listed if it is in [Config.Keys].
//   - A caller is code that is using a key on its owner, from [Replica.Resolve] until [Route.Done].
//   - A hook is one of your functions [Config.Start], [Config.Work] and [Config.Stop].
//   - To drain a replica is to give up all its keys, usually before a shutdown.
//
// # Life cycle
//
// A replica acquires a free key, calls [Config.Start], and lets callers use the key concurrently.
// When the key is idle, displaced, moved, drained or lost, the replica admits no more
// callers, cancels and waits for those that remain, calls [Config.Stop], and releases the lease. It
// does not acquire the key again before that.
//
// A fence cancels the contexts of the current callers, and new callers wait. If the lease resumes,
// no other replica has owned the key, so the state is kept and only [Config.Work] restarts. A lease that stays
// fenced for a TTL counts as lost, unless its key is listed.
//
// # Moves
//
// A key keeps serving until it moves. It waits until no caller has been running for more than half a
// second, and then holds new callers back for up to that long while the current ones finish. If that
// moment has not come within [Config.DrainTimeout], the long callers are cut: their [Route.Context]
// ends. If the key's callers take less than 3 s, new ones are held back for that long instead.
// A move does not wait for a stream, which is a caller that has called [Route.Stream].
//
// # Placement
//
// Replicas publish their key counts in membership leases. A free key starts on the replica that needs
// it, unless that one has more than its share or cannot serve. If a replica above the mean is ahead of
// another by 15 % of the mean for 3 s, it moves keys there until the difference is 5 %, or one key. It
// moves at most 50 keys, plus 5 % of its keys, per second. Keys without callers go first.
//
// Keys with long callers or streams move only if the difference still exceeds 15 %, and at most 5 of
// them, plus 2.5 % of the keys, per second. Those whose long callers overlap go last, because a move
// is sure to cut one.
//
// # Guarantees
//
// At most one replica owns a key, because each key is an ordinary lease; see package holder.
// A wrong member list only delays or misplaces keys.
// Exclusive work must still check the lease and pass its epoch to the resource. The address of a
// remote owner is only a hint: the receiver must call [Replica.Local] before it serves the key.
//
// # Limitations
//
// Keys are balanced by count, not by load. A key is never released under
// running code, so a hook or caller that ignores its context keeps the key unavailable. Every key
// leaves a record in the store: authenticate requests before you resolve their keys.
package ondemand
