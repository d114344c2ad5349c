// Package storage implements raft's stores on disk: the log, the vote and the snapshots of one node. It
// handles disks that fail, hang, fill up or return wrong data. [Open] opens the stores; [Inspect]
// reads the directory of a stopped node without changing it.
//
// # Terms
//
//   - A backend stores the log and the vote in one of two formats: the file raft.db, or the directory wal.
//   - The metadata record is stored with every write. It has the vote, the range of the log, and the checksums
//     at both ends of that range.
//   - The fail-stop is a switch that all stores share. The first failure "trips" it, which stops the node.
//   - The watchdog ends the process if a disk operation hangs.
//   - The reserve is free disk space that ordinary writes leave untouched. The disk counts as full below it.
//   - "raft" is the library hashicorp/raft. Tags of the form RWnn name our workarounds for its behavior, which
//     docs/internals/raft-workarounds.md lists.
//
// # Guarantees
//
// Data that is read is exactly what was written, or there is a [*CorruptError] with the file,
// the location and what to do. After the first failed write, fsync or read, no write is
// acknowledged any more (see [Config].OnFailure): the kernel can report the next fsync as
// successful although pages are lost, and bbolt can show a transaction whose commit has failed.
// A vote's term and candidate are written atomically.
//
// If the disk hangs, the process exits (see [Config].OnHang). If
// it is full, writes that need more space are rejected before anything is changed
// ([*FullError]), except for a leader's configuration entry, which uses the reserve.
//
// There are two formats for the log and the vote, see [Config].Log. They give the same guarantees
// with one exception, under Limitations. The format is chosen when the log is created.
// Opening a log with the other one is an error ([*KindError]).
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
//   - The record also has the number of its own transaction, which is known in advance because raft-boltdb makes
//     one transaction for each call. The meta page has the number of the newest transaction. Comparing the two
//     detects a stale page or a lost end of the log.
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
// At most one such transaction may follow the newest record. So if the file ends with one, a starting node writes the
// record again before raft-boltdb opens the file. Every start also writes the record afterward.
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
// If a whole disk returns to an older consistent state, this package cannot detect it: the
// start counter of the node's identity is for that. Corruption that occurs while the file is open
// is found when the entry is read.
//
// Only package raftnet and programs that assemble a node import this package.
package storage
