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
// Work that restarts under the same lease opens the state again. Each Open starts a generation
// ([holder.Lease.NextGeneration]), which follows the epoch in the name and supersedes the previous
// one as a new owner would. No two writers share a name.
//
//	orders_2f7/00000000000000000004/00000000000000000001/00000000000000000000   first open marker of epoch 4
//	orders_2f7/00000000000000000004/00000000000000000001/00000000000000000001   its first checkpoint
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
