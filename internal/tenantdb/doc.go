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
//	registration.go   how a missing or copied store is recognized
//	transfer.go       export and import
//
// The decisions are in internal/catalog. docs/guides/sqlite.md states the guarantees.
package tenantdb
