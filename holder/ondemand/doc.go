// Package ondemand gives each key to the first replica of a service that needs it, and tells the
// other replicas where it is. Start with [Config] and [Replica.Resolve]. Package httproute builds
// net/http middleware on it. For a fixed list of keys that must always have an owner, use package
// shards.
//
// # Life cycle
//
// A replica acquires a free key, calls [Config.Start], and lets callers use the key concurrently.
// When the key is idle, displaced by another key, drained or lost, the replica admits no more
// callers, waits for the current ones, calls [Config.Stop], and releases the lease. It does not
// acquire the key again before that.
//
// A fence cancels the contexts of the current callers, and new callers wait. If the lease resumes,
// no other replica has owned the key, so the state is kept and no hook runs. A lease that stays
// fenced for a TTL counts as lost.
//
// # Guarantees
//
// At most one replica owns a key, because each key is an ordinary lease; see package holder.
// Exclusive work must still check the lease and pass its epoch to the resource. The address of a
// remote owner is only a hint: the receiver must call [Replica.Local] before it serves the key.
//
// # Limitations
//
// Keys stay where they were first requested, and are not rebalanced. A key is never released under
// running code, so a hook or caller that ignores its context keeps the key unavailable. Every key
// leaves a record in the store: authenticate requests before you resolve their keys.
package ondemand
