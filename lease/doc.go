// Package lease defines the core types of leasenode: records, requests, limits, errors, and the
// [Store], [Watcher] and [Clock] interfaces. It depends only on the standard library. Start with
// [Record] and [Store].
//
// To own keys in an application, use [github.com/leasenode/leasenode/holder], which renews leases
// and tracks their deadlines.
//
// # Terms
//
// A store is anything that implements [Store]: the client of a cluster, or a test double. A grant is
// a successful acquire. A mutation is a request that changes state. A cluster appends each mutation
// to its Raft log, where an entry is identified by its index and can contain several mutations.
//
// Besides acquire, renew and release, there are three operations on a key:
//
//   - Forget: the owner declares that the application state written so far counts as erased. The
//     key's record keeps that epoch as its forgotten floor.
//   - Evict: an operator revokes the lease.
//   - Retire: the record of a free key is deleted.
//
// # Guarantees
//
// At most one owner holds an unexpired lease on a key at any time. Each grant of a key has a higher
// epoch than all previous ones, across restarts, elections and restores. The epoch is the fencing
// token: the protected resource must reject epochs lower than the highest it has seen.
//
// Epochs normally start at 1 and increase by 1. They can skip values in a cluster that has an epoch
// floor, was restored from a backup, or has retired keys.
//
// # How expiry works
//
// Only the cluster clock decides whether a lease has expired (see [Instant]). It is part of the
// replicated state and advances only through the log. A new leader first commits an entry. It stamps
// each mutation that it then receives with the time of that entry, plus what has passed since on its
// own monotonic clock. Time without a leader is not counted.
//
// The cluster clock therefore never runs ahead of real time between two entries: a leader change
// can lengthen a lease, but never shorten it.
//
// A holder measures its lease on its own monotonic clock, starting before it sent the successful
// request, and stops a safety margin early. The lease cannot have started on the cluster clock
// before then, so the holder stops before the key can be granted to another owner.
//
// # Clock assumption
//
// The clock rates of any two machines must differ by less than margin / TTL. Wall clocks never
// affect a decision, and readings from different machines are never compared. A pause that a
// machine's own clock does not register, such as a hypervisor pause or a restored VM snapshot,
// violates this assumption. In that case only the epoch, checked by the resource, protects you.
//
// # Limitations
//
// A lease determines who may act; it does not guarantee that the owner makes progress. A cluster
// without a quorum grants nothing, so an outage can leave a key without an owner, but never with
// two.
package lease
