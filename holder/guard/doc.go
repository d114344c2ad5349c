// Package guard has the resource refuse the writes of former owners.
//
// A lease tells its owner when to stop. It cannot stop a write that is already on its way: a
// process can be paused between [holder.Lease.Check] and the write, for any time. Only the
// resource can refuse that write, by its fencing token, the epoch of the lease. The rule is
// [Token.Against]: the resource remembers the newest epoch that it has seen for a key, durably,
// and refuses every older one.
//
// # Guards
//
// The check and the write have to be one step, or a newer owner comes between them. How, depends
// on the resource:
//
//   - package sqlguard: tables of PostgreSQL, MySQL and SQLite. One statement in the transaction
//     of the write.
//   - package objectguard: object stores with conditional writes, such as S3.
//   - package fileguard: files, and whatever else one machine writes to. It is a [Guard].
//   - packages httpguard and grpcguard: a service that is the resource. Its clients send the token.
//
// For any other resource, implement [Guard], or the rule by itself, and have package guardtest
// examine it.
//
// # What is not promised
//
// A guard excludes older owners. It does not exclude two goroutines of one owner, whose tokens are
// equal. It sees an owner when that writes for the first time, not when its lease begins: a new
// owner that reads before it writes has its token checked first.
//
// # Where to start reading
//
// docs/guides/fencing.md has an example of each. This package imports package holder and the standard
// library.
package guard
