package wal

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math"
	"slices"
)

// A log consists of numbered "segment" files, which hold the records, and a "marker" file, which has the log's ID and
// the number of a record that is certainly durable.

// This file has [Scan], the first step of opening a log. It opens the marker and the segments, and scan.go then
// reads their records. Corruption does not end a scan: [scan.corrupt] notes it in the result.

// CorruptError means that a file failed verification.
type CorruptError struct {
	// Name is the name of the file.
	Name string
	// Offset is the location of the corruption, -1 for the file as a whole.
	Offset int64
	// Problem describes the corruption.
	Problem string
}

// wholeFile is the offset of corruption that has no location within its file.
const wholeFile = -1

func (e *CorruptError) Error() string {
	if e.Offset < 0 {
		return fmt.Sprintf("%s: %s", e.Name, e.Problem)
	}
	return fmt.Sprintf("%s at offset %d: %s", e.Name, e.Offset, e.Problem)
}

// PayloadPosition is a position in the payload of a record. Offset is relative to the contents of the
// segment's blocks, without their headers.
type PayloadPosition struct{ Segment, Offset uint32 }

// ScannedRecord is a record that [Scan] has read.
type ScannedRecord struct {
	// Number is the record's sequence number, starting at 1.
	Number uint64
	// At is the position of the payload.
	At      PayloadPosition
	Payload []byte
}

// Visit is called for each complete record, in order. It must not keep the payload.
type Visit func(ScannedRecord) error

// ScannedLog is a log that was read and verified. It does not change the log. Do not call its methods
// after it was passed to [Open].
type ScannedLog struct {
	// Corruption is the first corruption, or nil if there is none.
	Corruption *CorruptError
	// Newest means that no record after the last visited one can have been lost to corruption.
	Newest bool

	files      FS
	markerFile File
	marker     durableMarker // the content of markerFile
	// segments are the segments with a valid first block, ascending.
	segments []*segment
	// lastRecord is the last complete record, and lastExtent its location. Both are zero if there is none.
	lastRecord recordID
	lastExtent extent
	// torn locates a last record that a crash has left incomplete. It is nil if there is none.
	torn *extent
}

// blockPosition locates a block. segment is an index into ScannedLog.segments.
type blockPosition struct {
	segment int
	block   uint32
}

// offset returns the position of the block in its file.
func (p blockPosition) offset() int64 { return int64(p.block) * blockBytes }

// extent is the consecutive blocks that a record occupies, or would if it were complete.
type extent struct {
	at     blockPosition
	blocks uint32
}

func (e extent) bytes() int64 { return int64(e.blocks) * blockBytes }

// end returns the block after e.
func (e extent) end() blockPosition { return blockPosition{e.at.segment, e.at.block + e.blocks} }

// Scan reads and verifies the whole log, and calls visit for its records. After corruption it
// continues with the next intact record. It returns an error only if the disk or visit does.
func Scan(files FS, visit Visit) (*ScannedLog, error) {
	v := &ScannedLog{files: files}
	s := &scan{result: v, visit: visit}
	for _, step := range []func() error{s.readMarker, s.openSegments, s.readSegments} {
		if err := step(); err != nil {
			return nil, errors.Join(err, v.Close())
		}
	}
	s.finish()
	return v, nil
}

// Read returns size bytes of a payload, starting at a position.
func (v *ScannedLog) Read(at PayloadPosition, size int) ([]byte, error) {
	i, ok := slices.BinarySearchFunc(v.segments, at.Segment, func(seg *segment, number uint32) int {
		return int(seg.number) - int(number)
	})
	if !ok {
		return nil, fs.ErrNotExist
	}
	return v.segments[i].read(at.Offset, size)
}

// Close closes the files.
func (v *ScannedLog) Close() error {
	var errs []error
	if v.markerFile != nil {
		errs = append(errs, v.markerFile.Close())
	}
	for _, seg := range v.segments {
		errs = append(errs, seg.file.Close())
	}
	return errors.Join(errs...)
}

// readMarker reads the marker, which has the log's ID.
func (s *scan) readMarker() error {
	f, err := s.result.files.Open(MarkerName)
	if errors.Is(err, fs.ErrNotExist) {
		s.corrupt(MarkerName, wholeFile, "file is missing")
		return nil
	}
	if err != nil {
		return fmt.Errorf("open the log: %w", err)
	}

	s.result.markerFile = f
	b := make([]byte, blockBytes)
	size, err := f.Size()
	if err == nil && size == blockBytes {
		_, err = f.ReadAt(b, 0)
	}
	if err != nil {
		return fmt.Errorf("read %s: %w", MarkerName, err)
	}

	var ok bool
	s.result.marker, ok = decodeMarker(b)
	if !ok || size != blockBytes {
		s.corrupt(MarkerName, 0, "invalid marker")
	}
	return nil
}

// openSegments opens the segments and verifies their first blocks. That needs the log's ID from
// the marker.
func (s *scan) openSegments() error {
	if s.result.Corruption != nil { // the marker is missing or invalid
		return nil
	}
	names, err := s.result.files.List()
	if err != nil {
		return fmt.Errorf("list the segments: %w", err)
	}

	var numbers []uint32
	for _, name := range names {
		if number, ok := parseSegment(name); ok {
			numbers = append(numbers, number)
		}
	}

	slices.Sort(numbers)
	for i, number := range numbers {
		if i > 0 && number != numbers[i-1]+1 {
			s.corrupt(segmentName(numbers[i-1]+1), wholeFile, "file is missing")
			s.segmentsIncomplete = true
		}
		if err := s.openSegment(number); err != nil {
			return err
		}
	}
	return nil
}

// openSegment checks a segment's first block and its size. It adds the segment to s.result.segments if any of it can
// be read.
func (s *scan) openSegment(number uint32) error {
	name := segmentName(number)
	f, err := s.result.files.Open(name)
	if err != nil {
		return fmt.Errorf("open the log: %w", err)
	}

	b := make([]byte, blockBytes)
	_, err = f.ReadAt(b, 0)
	size, sizeErr := f.Size()
	err = errors.Join(err, sizeErr)
	if err != nil && !errors.Is(err, io.EOF) { // a short file is reported as corruption below
		return errors.Join(fmt.Errorf("read %s: %w", name, err), f.Close())
	}

	// The first block declares how many blocks the segment has.
	blocks, ok := decodeSegment(s.result.marker.id, number, b)
	expected := int64(blocks) * blockBytes
	switch {
	case !ok:
		s.corrupt(name, 0, "segment does not belong to this log")
		s.segmentsIncomplete = true
		return f.Close()
	case size != expected:
		s.corrupt(name, min(size, expected), fmt.Sprintf("file has %d bytes, expected %d", size, expected))
		s.segmentsIncomplete = true
		// Read only the blocks that the segment both declares and has.
		blocks = uint32(min(size/blockBytes, int64(blocks), math.MaxUint32))
		if blocks == 0 {
			return f.Close()
		}
	}
	seg := &segment{number: number, blocks: blocks, seed: seedOf(s.result.marker.id, number), file: f}
	s.result.segments = append(s.result.segments, seg)
	return nil
}
