// Package statestore keeps the state of a key in an object store, for replicas that own keys: the
// owner publishes images of the state, and the next owner begins with the newest one.
//
// # How it works
//
// An image is the whole state as bytes. Each is an object of its own, which is never overwritten, and
// has the epoch of its owner in its name. An owner that begins puts an opening first, which names the
// image from which it continues. So an upload of a former owner that arrives later, however late, is
// never restored.
//
// A function that runs again under the same lease opens the state again. Each [Open] starts a generation
// ([holder.Lease.NextGeneration]) that follows the epoch in the name, so it supersedes the previous one
// just as a new owner does. No two writers share a name.
//
//	orders_2f7/00000000000000000004/00000000000000000001/00000000000000000000   the first opening at epoch 4
//	orders_2f7/00000000000000000004/00000000000000000001/00000000000000000001   its first image
//
// # What is promised
//
//   - An image for which [State.Publish] returned nil is what every later owner begins with, or a
//     later image is, unless the state is forgotten ([holder.Lease.Forget]).
//   - An image for which it returned [NotPublished] is never restored.
//   - Owners form one line: each begins with the state with which the owner before it began, or with
//     an image which that owner published.
//
// The first rests on [holder.Lease.Check], and so on its one assumption about clocks. The others hold
// whatever the clocks say. In all three, a later Open under the same lease counts as a later owner.
//
// # What is not
//
// Images are held in memory, and each is written whole: for state of megabytes, published every now
// and then. There are no older versions to go back to: a sweep leaves the newest image.
//
// # Where to start reading
//
// The example; then [Open] and [State.Publish]; then [ObjectStore] for a store of your own, which
// package statestoretest can check. [Folder] keeps objects in a folder, and the module in bucket in S3,
// Google Cloud Storage or Azure. This package imports holder, lease and the standard library.
package statestore
