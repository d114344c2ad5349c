// Package guard makes a resource reject writes from former owners.
//
// A lease tells its owner when to stop, but cannot stop a write that is already in flight: a
// process can be paused for any length of time between [holder.Lease.Check] and the write. Only the
// resource can reject that write, by checking its fencing token, the epoch of the lease. The
// resource durably records the highest epoch it has seen for each key and rejects lower ones; see
// [Token.CheckAgainst].
//
// # Choosing a guard
//
// The check and the write must be atomic. How to achieve that depends on the resource:
//
//   - sqlguard: PostgreSQL, MySQL and SQLite, with a check in the write's transaction.
//   - httpguard: services whose clients send the token.
//
// For any other resource, apply the rule directly, as the package example does.
// See also docs/guides/fencing.md.
//
// # Limitations
//
// A guard excludes older owners. It does not exclude two goroutines of the same owner, whose tokens
// are equal. It learns of an owner only from that owner's token, not when the lease begins. So it
// must check and record the token of a read too, or a former owner could still change what was read.
package guard
