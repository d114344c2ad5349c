// Package storage implements raft's stores on disk: the log, the vote and the snapshots of one node. It
// handles disks that fail, hang, fill up or return wrong data. [Open] opens the stores; [Inspect]
// reads the directory of a stopped node without changing it.
//
// "raft" is the library hashicorp/raft. Tags of the form RWnn name our workarounds for its behavior, which
// docs/internals/raft-workarounds.md lists.
//
// # Guarantees
//
//   - Data that is read is exactly what was written. Otherwise there is a [*CorruptError] with the file, the location
//     and what to do.
//   - The first failed write, fsync or read stops the node, and no further write is acknowledged. This is the
//     "fail-stop" (see [Config].OnFailure). Continuing would be unsafe: the kernel can report the next fsync as
//     successful although pages are lost, and bbolt can show a transaction whose commit has failed.
//   - If the disk hangs, a watchdog ends the process (see [Config].OnHang).
//   - If the disk is full, writes that need more space are rejected before anything is changed ([*FullError]). Some
//     free space, the "reserve", is kept for a leader's configuration entry.
//   - A vote's term and candidate are written atomically.
//
// # Formats
//
// There are two formats, or "backends", for the log and the vote: the file raft.db and the directory wal. They give the
// same guarantees with one exception, under Limitations. [Config].Log chooses one when the log is created. Opening a
// log with the other is an error ([*KindError]).
//
// In both, every write includes the "metadata record". It has the vote, the range of the log, and the checksums at both
// ends of that range.
//
// # The raft.db file
//
// The log and the vote are in one file of raft-boltdb, which uses bbolt. bbolt has checksums
// only on its two meta pages. Everything else is verified from there:
//
//   - Each entry has a checksum over itself, its index and the checksum of the previous entry. It
//     is stored as the Data of a raft.Log with its index.
//   - Each write stores the metadata record in the same transaction as the entries, as a raft.Log at the highest
//     possible index. The record has the checksum of the last entry, and so verifies the whole chain.
//   - The record also has the number of its own transaction, and the meta page has that of the newest transaction. If
//     the record says 10 and the meta page 12, a page is stale or the end of the log is lost.
//   - Before bbolt opens the file, every used page is read and its structure verified without
//     bbolt. With corrupt files, bbolt panics on its own goroutines, recurses endlessly, and
//     reads outside of its mapping.
//   - Both meta pages must be valid. bbolt would fall back to the older one, and so to an
//     earlier vote. A crash does not corrupt a meta page, since it is within one sector.
//
// Two kinds of transaction cannot include a metadata record, and are verified by their effect:
//
//   - A deletion of entries, which costs two more fsyncs. The preceding record announces the range, and the deletion
//     must have removed all of it. If a crash comes between the two, the next start deletes the entries.
//   - The empty transaction with which raft-boltdb opens the file. It must leave the root page where it was.
//
// At most one such transaction may follow the newest record. openBolt shows how a start keeps to that.
//
// # The wal directory
//
// The log and the vote are in append-only files of package wal. A write is one record, with one
// pwrite and one fdatasync. It has the metadata record, the range of deleted entries and the new
// entries.
//
//   - Blocks have checksums over their content and their location. Records have consecutive numbers
//     and chained checksums. Each start reads and verifies all of them.
//   - Metadata records and entries are those of raft.db, with the same chained checksums.
//   - Segments are preallocated. If the disk has no space for the next one, writes that need it
//     are rejected before anything is changed, and votes use the rest of the current one.
//     Segments without entries of the log are deleted.
//   - If the last record lacks blocks, it was being written when the system stopped, and is
//     ignored.
//
// # Limitations
//
// A disk can acknowledge an fsync and still lose the newest writes, but nothing before them.
// The formats differ in when they detect that:
//
//   - raft.db detects lost pages of the last transaction. If the meta page is lost, however, the file looks as it did
//     before that transaction.
//   - wal detects all lost writes after a clean stop. After a crash, it misses those of about the last 200 ms,
//     because a lost block looks like an unfinished write.
//
// In wal, a sector with acknowledged writes can be written again, with the same bytes, because
// it is in the same page of the system's cache as the next record. If the disk does not write
// sectors atomically, that can corrupt acknowledged writes, which is detected.
//
// If a whole disk returns to an older consistent state, this package cannot detect it. Package peer does, by counting
// the node's starts. Corruption that occurs while the file is open is found when the entry is read.
//
// Only package raftnet and programs that assemble a node import this package.
package storage
