// Package sqlguard enforces fencing tokens in a SQL database, with one statement in each write
// transaction. It uses database/sql and imports no driver.
//
// The table leasenode_guard stores the highest epoch of each key, in the same database as the data.
// [Dialect.Check] raises that epoch, or fails if the caller's is lower. The row stays locked until
// the transaction ends, so the token and the data commit atomically, and the transactions of
// different owners never overlap.
//
// # Limitations
//
// Only writes in the same transaction as a Check are guarded. Transactions for the same key are
// serialized. Deleting a row discards the key's epoch, so do not remove keys whose former owners
// could still write.
package sqlguard
