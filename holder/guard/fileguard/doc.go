// Package fileguard enforces fencing tokens for files and other resources local to one machine,
// using file locks and a durable token file. Start with [Open] and [Guard.Do].
//
// A [Guard] needs its own directory. It creates three files per key, named by a hash of the key:
// the newest token, which is synced before the write starts, a lock for replacing the token, and a
// lock for writing the data.
//
// # Limitations
//
// The locks are flock or LockFileEx locks. They exclude other machines only if the network file
// system guarantees it; NFSv4 does, unless the server is unreachable for longer than its grace
// period. A process that is paused during a write keeps the lock, and the next owner waits until it
// resumes or is killed.
//
// Back up and restore the directory together with the data, and never delete it separately.
package fileguard
