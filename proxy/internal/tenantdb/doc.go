// Package tenantdb gives each key of a service a SQLite database that follows its lease.
//
// The owner of a key restores the database from a store (an S3 bucket or a shared directory) to a local copy, which the
// application opens. It then uploads each commit in Litestream's LTX format. Its first upload is a "snapshot" with all
// pages of the database, and later uploads have only the changed pages. The state after an upload is a "version", and
// the current version is the "head". The store has:
//
//	leasenode.json       the manifest, which identifies the store
//	stamps/...           serial numbers, which distinguish the store from an older copy of it
//	data/KEY/EPOCH/...   the uploads of each epoch that has written
//	markers/KEY/...      empty objects whose names say which version an epoch has had
//
// # Safety
//
// A former owner may not know that it has lost its lease, and its uploads can arrive late. For example:
//
//	epoch 7  stores version 5, and is paused while it uploads version 6
//	epoch 8  restores version 5, and serves reads from it
//	epoch 7  resumes, and version 6 reaches the store
//	epoch 9  must restore version 5, because clients have already seen the database without version 6
//
// Four rules keep every acknowledged write, and keep such late uploads out. docs/spec/database.pml shows that each is
// necessary.
//
//  1. An owner writes only under its own epoch, so it cannot overwrite the uploads of the next owner.
//  2. Before an owner serves, it stores a marker for the version that it has restored. In the example, the marker of
//     epoch 8 tells epoch 9 to ignore version 6.
//  3. A response waits until its commits are uploaded (see [Barrier]), and the lease is checked after that. So no
//     client is told that version 6 has succeeded. The caller of this package does both.
//  4. An owner deletes an object only if it has renewed its lease after storing the object's replacement. The renewal
//     proves that the replacement was not a late upload.
//
// # Layout
//
// Start with [Manager.Open], and then look for the subject:
//
//	database.go       an open database, and closing it
//	upload.go         its uploads
//	barrier.go        waiting for them
//	maintenance.go    merging its uploads, and deleting the objects that are no longer needed
//	cleanup.go        deleting such objects for tenants that are idle or not open
//	erase.go          erasing a tenant's data when its key is "forgotten"
//	tenant.go         the names of objects, and restoring
//	registration.go   how a missing or wrong store is recognized
//	stamps.go         how an outdated copy of the store is recognized
//	export.go         export to a SQLite file
//	import.go         import from one
//
// Package internal/catalog decides which objects to restore, merge and delete.
// docs/guides/sqlite.md states the guarantees.
package tenantdb
