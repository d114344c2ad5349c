// Package shards distributes a fixed list of keys across the replicas of a service, and moves few
// keys when a replica joins or leaves. Start with [Config] and [Shards.Run].
//
// # How it works
//
// Each replica holds a membership lease under a prefix that all replicas watch. From the member
// names and the keys, every replica computes the same assignment, using rendezvous hashing with
// bounded loads. Shares differ by at most one key. When one of n members joins or leaves, 1.1/n to
// 1.25/n of the keys move on average.
//
// A replica acquires its keys, and queues for those that another replica still holds. That replica
// stops its work and releases them, a few at a time. A replica that shuts down releases its
// membership first, so that successors are already queued when its work stops. If a replica
// crashes, its membership and keys expire together.
//
// # Guarantees
//
// At most one replica owns a key, because each key is an ordinary lease; see [holder]. Safety does
// not depend on the member list: replicas that disagree about it, because one is partitioned or
// slow, merely wait for each other's keys. As with any lease, exclusive work must call
// [holder.Lease.Check] and pass the epoch to the resource.
//
// # Limitations
//
// Keys are balanced by count, not by load. The list is fixed for the lifetime of a replica. A
// replica whose work hangs keeps its keys as long as it renews its leases.
package shards
