// Package tenantdb gives each key of a service a SQLite database that follows its lease.
//
// The owner of a key restores the database from a store (an S3 bucket or a shared directory) to a local copy, which the
// application opens. It then uploads the pages that each commit changes, in Litestream's LTX format. Package
// internal/catalog defines the terms, and docs/reference/store.md the names of the objects.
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
// Five rules keep every acknowledged write, and keep such late uploads out. The models in docs/spec show that each is
// necessary.
//
//  1. An owner creates objects only under its own epoch, so it cannot overwrite the uploads of the next owner.
//  2. Before an owner serves, it stores a marker for the version that it has restored. In the example, the marker of
//     epoch 8 tells epoch 9 to ignore version 6. A tenant without objects needs none until its first commit.
//  3. A response waits until its commits are uploaded (see [Barrier]), and the lease is checked after that. So no
//     client is told that version 6 has succeeded. The caller of this package does both.
//  4. An owner deletes only ancestors of the current version, and only if it has renewed its lease after storing their
//     replacement. The renewal proves that the replacement was not a late upload.
//  5. Only the owners of one cluster write to a store, and only to one store.
//
// # Layout
//
// Start with [Manager.Open], and then look for the subject:
//
//	open.go           restoring a database, and accepting its tenant
//	database.go       an open database, and closing it
//	upload.go         its uploads
//	barrier.go        waiting for them
//	wal.go            keeping its write-ahead log small
//	maintenance.go    merging its uploads
//	collector.go      deleting the objects that are no longer needed
//	archiver.go       keeping the uploads among those in the tenant's archive, and trimming that
//	archive.go        the names of an archive's objects
//	archive_log.go    the format of its logs
//	notes.go          the objects that say when to start a tenant for an alarm
//	alarms.go         the alarms of an open database
//	cache.go          keeping and prefetching stored files
//	standby.go        prefetching the only key of a service all the time
//	vanished.go       uploading files again that the store has lost
//	kept.go           keeping a database that the store lacks, and erasing that copy
//	cleanup.go        deleting unneeded objects of tenants that are idle or not open
//	erase.go          erasing a tenant's data when its key is "forgotten"
//	tenant.go         reading and writing a tenant's objects
//	binding.go        how a wrong store or cluster is recognized
//	servers.go        how a copy of a bucket on another server is recognized
//	probe.go          proving that two addresses reach one server
//	adopt.go          changing the store or the cluster
//	moved.go          marking a store that was replaced
//	export.go         export to a SQLite file
//	past.go           restoring an earlier version for it
//	import.go         import from one
//	edit.go           a command's changes to a database
//	list.go           listing tenants
//	versions.go       listing the history of one
//
// docs/guides/sqlite.md states the guarantees.
package tenantdb
