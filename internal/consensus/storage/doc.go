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
// # The files
//
// The log and the vote are in raft.db, a file of raft-boltdb, which uses bbolt. Every write includes the "metadata
// record". It has the vote, the range of the log, and the checksums at both ends of that range.
//
// While the stores are open, and after a crash, the newest writes are in raft.journal. Start with journal.go for that.
//
// bbolt has checksums only on its two meta pages. Everything else is verified from there:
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
// # Limitations
//
// A disk can acknowledge an fsync and still lose the newest writes, but nothing before them.
// In the journal, the last write then looks torn, and is dropped. In raft.db, lost pages of the last transaction are
// detected, but if its meta page is lost, the file looks as it did before.
//
// A disk that tears a sector in a power failure usually leaves a journal that counts as corrupt.
//
// If a whole disk returns to an older consistent state, this package cannot detect it. Package peer does, by counting
// the node's starts. Corruption that occurs while the file is open is found when the entry is read.
//
// Only package raftnet and programs that assemble a node import this package.
package storage
