// Package statestore hands the state of a key from one owner to the next through an object store.
// The owner publishes checkpoints with [State.Publish], and the next owner restores the newest with
// [Open].
//
// [Directory] stores objects in a file system, and the bucket module in S3, Google Cloud Storage or
// Azure. For other stores, implement [ObjectStore] and test it with package statestoretest.
//
// # How it works
//
// A checkpoint is the complete state as a byte slice. Each is an immutable object whose name
// includes its owner's epoch. A new owner first writes an open marker that names the checkpoint it
// restored. An upload from a former owner that arrives after that is never restored.
//
// An owner may call Open again under the same lease, for example when its work restarts. The epoch is
// then the same, so each Open also gets a serial number, its generation ([holder.Lease.NextGeneration]).
// A new generation supersedes the previous one, as a new owner would.
//
// An object's name is key/epoch/generation/number, so no two writers share a name. These are the first
// objects of the key "orders/7", whose slash is escaped as _2f, in epoch 4 and generation 1:
//
//	orders_2f7/00000000000000000004/00000000000000000001/00000000000000000000   the open marker
//	orders_2f7/00000000000000000004/00000000000000000001/00000000000000000001   the first checkpoint
//
// # Guarantees
//
//   - If Publish returns nil, every later owner restores that checkpoint or a later one, unless the
//     state is forgotten ([holder.Lease.Forget]).
//   - A checkpoint with the outcome [NotPublished] is never restored.
//   - History never forks: each owner restores either the checkpoint that its predecessor restored,
//     or one that its predecessor published.
//
// The first guarantee relies on [holder.Lease.Check] and its clock assumption. The others hold
// regardless of clocks. In all three, a later Open under the same lease counts as a later owner.
//
// # Limitations
//
// Checkpoints are held in memory and written in full, so the package suits megabytes of state that
// is published occasionally. It keeps no version history: [State.GarbageCollect] retains only the
// newest checkpoint.
package statestore
