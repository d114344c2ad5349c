// Package tenantdb gives each key of a service a SQLite database that follows its lease.
//
// The owner of a key restores the database from a store to a local copy, which the application opens. It
// uploads the commits as Litestream's LTX files. The store has:
//
//	leasenode.json       the manifest, which identifies the store
//	stamps/...           empty objects that distinguish the store from its copies
//	data/KEY/EPOCH/...   a Litestream replica for each epoch that has written
//	markers/KEY/...      empty objects whose names say which version an epoch has had
//
// These terms recur:
//
//   - An LTX file has the database pages that one or more uploads have changed. A snapshot has all pages.
//   - A version is the state of a database after an upload. The head is the current version.
//   - A chain is the files that restore a version: a snapshot, and the later changes.
//   - A late upload is one that reaches the store after the key has got a new owner. It must be ignored.
//   - To mark a version is to store a marker, which tells later owners which version this epoch has had.
//   - Garbage is the objects that neither the head nor the retained older versions need.
//   - A key's forgotten floor is an epoch in its lease record. The data of all epochs up to it counts as erased.
//
// Four rules keep every acknowledged write. docs/spec/database.pml shows that each is necessary.
//
//  1. An owner writes only under its own epoch.
//  2. Before it serves, it marks the version that it has restored.
//  3. A response waits for its [Barrier], and the lease is checked after that. The caller does both.
//  4. An owner deletes an object only if it has renewed its lease after storing the replacement.
//
// Start with [Manager.Open], and then look for the subject:
//
//	database.go       an open database, and closing it
//	upload.go         its uploads
//	barrier.go        waiting for them
//	maintenance.go    its compaction and garbage collection
//	cleanup.go        the garbage of tenants that are idle or not open
//	erase.go          tenants that are forgotten
//	tenant.go         the names of objects, and restoring
//	registration.go   how a missing or wrong store is recognized
//	stamps.go         how an outdated copy of the store is recognized
//	export.go         export to a SQLite file
//	import.go         import from one
//
// The decisions are in internal/catalog. docs/guides/sqlite.md states the guarantees.
package tenantdb
