// Package wal is a write-ahead log of records in append-only files, with one pwrite and one
// fdatasync for each record. It does not interpret the records.
//
// # The files
//
// The segments, 00000001.seg and so on, are preallocated: they are filled with zeros, fsynced
// and renamed before they are used. So an append neither allocates space nor changes metadata,
// and its fdatasync does not wait for the journal of the file system. Each position in a
// segment is written once. Old segments are deleted and not reused, since their old bytes would
// look like records.
//
// A segment consists of blocks of 512 bytes. The first one identifies the segment. A record consists of one or more
// whole blocks within one segment. Each block has a checksum over its content, the log's ID, the segment, and the
// block's position in the segment. A block also has the number of its record and its index in that record. Records have
// consecutive numbers and chained checksums. So each block is valid at its location, or zero because it was never
// written, or corrupt.
//
// The file named "mark" is the marker: it has the number of a record that is certainly durable. It is one sector,
// written at most 200 ms after a record, and when the log is closed.
//
// # Guarantees
//
// When [Log.Append] returns nil, the whole record is durable. Opening a log reads and verifies every block of every
// segment. Any damage is a [*CorruptError], except for a last record that a crash has left incomplete.
//
// After a crash of the process or the machine, the record that was being written can have any
// subset of its blocks. So an incomplete record counts as never written if nothing comes after
// it and its number is above that of the marker. Its blocks are zeroed before they are used
// again. This assumes that a sector is written atomically. A complete record is durable when [Open]
// returns, even if it was never acknowledged.
//
// # Limitations
//
// If the disk loses the newest acknowledged records completely, as if they had never been
// written, that is detected only up to the marker: always after a clean stop, but after a crash
// not for about the last 200 ms. Any other loss is always detected.
//
// On file systems with copy-on-write or compression, a segment does not reserve disk space. A
// write into it can then fail because the disk is full.
//
// Only package storage imports this package. Start reading at [Open].
package wal
