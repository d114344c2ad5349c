package wal

import (
	"fmt"
	"strings"
)

// This file makes a scanned log ready for writing after a crash.

// repair removes what a crash has left: it zeroes the blocks of an incomplete ("torn") record, and deletes the
// temporary files of segments that were being created.
func (scanned *ScannedLog) repair() error {
	if scanned.torn != nil {
		zeros := make([]byte, scanned.torn.bytes())
		if err := scanned.overwrite(*scanned.torn, zeros); err != nil {
			return fmt.Errorf("remove an unfinished record: %w", err)
		}
	}

	names, err := scanned.files.List()
	if err != nil {
		return fmt.Errorf("list the segments: %w", err)
	}

	for _, name := range names {
		if strings.HasSuffix(name, unfinishedSuffix) {
			if err := scanned.files.Remove(name); err != nil {
				return fmt.Errorf("remove an unfinished segment: %w", err)
			}
		}
	}
	return nil
}

// persist makes the log durable as it was scanned and repaired. The last writes of a process that
// crashed may be only in the page cache.
func (scanned *ScannedLog) persist() error {
	if scanned.lastRecord.number > scanned.marker.newest.number {
		// The marker file has the number of the newest record that is certainly durable. The last record is newer, so
		// its sync may have failed. Linux then keeps the data readable, but no later sync writes it to the disk.
		// Writing the same bytes again fixes that.
		if err := scanned.rewrite(scanned.lastExtent); err != nil {
			return err
		}
	}

	// Sync the segment that has the last record, any later segments, and then the directory.
	for _, seg := range scanned.segments[scanned.lastExtent.at.segment:] {
		if err := seg.file.Sync(); err != nil {
			return err
		}
	}
	return scanned.files.Sync()
}

// overwrite replaces the blocks of e by raw.
func (scanned *ScannedLog) overwrite(e extent, raw []byte) error {
	_, err := scanned.segments[e.at.segment].file.WriteAt(raw, e.at.offset())
	return err
}

// rewrite writes the blocks of e again, unchanged.
func (scanned *ScannedLog) rewrite(e extent) error {
	raw := make([]byte, e.bytes())
	if _, err := scanned.segments[e.at.segment].file.ReadAt(raw, e.at.offset()); err != nil {
		return err
	}
	return scanned.overwrite(e, raw)
}
