package wal

import (
	"encoding/binary"
	"errors"
	"fmt"
)

// segment is one file of blocks. Its fields do not change.
type segment struct {
	number uint32
	// blocks is the number of blocks, including the first one.
	blocks uint32
	seed   uint32 // the initial value of the checksums of its blocks
	file   File
}

const (
	segmentSuffix    = ".seg"
	unfinishedSuffix = ".new"
	// Each segment is twice as large as the one before, from minBlocks (64 KiB) to maxBlocks (8
	// MiB), so that a log with few records needs little space. A larger record gets a larger
	// segment.
	minBlocks = 128
	maxBlocks = 16384
	// zeroBytes is the size of the writes that fill a segment with zeros.
	zeroBytes = 256 << 10
	// firstRecordBlock is where the records of a segment begin. Block 0 identifies the segment.
	firstRecordBlock = 1
)

// The content of block 0 is a magic string, followed by three numbers at these offsets.
const (
	logIDAt         = len(magic)
	segmentNumberAt = logIDAt + 8
	blockCountAt    = segmentNumberAt + 4
)

func segmentName(number uint32) string { return fmt.Sprintf("%08d%s", number, segmentSuffix) }

// parseSegment returns the number in the name of a segment.
func parseSegment(name string) (uint32, bool) {
	var number uint32
	n, err := fmt.Sscanf(name, "%08d", &number)
	parsed := err == nil && n == 1
	return number, parsed && number > 0 && name == segmentName(number)
}

// createSegment creates an empty segment, and returns when the file and its name are durable. It
// replaces a segment of that number. If it fails, it tries to delete the incomplete file.
func createSegment(files FS, logID uint64, number, blocks uint32) (*segment, error) {
	unfinished := segmentName(number) + unfinishedSuffix
	f, err := files.Create(unfinished)
	if err != nil {
		return nil, fmt.Errorf("create segment %d: %w", number, err)
	}

	seg := &segment{number: number, blocks: blocks, seed: seedOf(logID, number), file: f}
	err = seg.fill(logID)
	if err == nil {
		err = files.Rename(unfinished, segmentName(number))
	}
	if err == nil {
		err = files.Sync()
	}
	if err != nil {
		_ = files.Remove(unfinished) // it may not exist
		return nil, errors.Join(fmt.Errorf("create segment %d: %w", number, err), f.Close())
	}
	return seg, nil
}

// fill writes zeros to the whole file, which allocates its disk space. It then writes block 0, and syncs.
func (seg *segment) fill(logID uint64) error {
	size := int64(seg.blocks) * blockBytes
	zeros := make([]byte, min(size, zeroBytes))
	for at := int64(0); at < size; at += int64(len(zeros)) {
		if _, err := seg.file.WriteAt(zeros[:min(size-at, int64(len(zeros)))], at); err != nil {
			return err
		}
	}
	if _, err := seg.file.WriteAt(encodeSegment(logID, seg.number, seg.blocks), 0); err != nil {
		return err
	}
	return seg.file.Sync()
}

// encodeSegment returns the first block of a segment. block.go describes its format.
func encodeSegment(logID uint64, number, blocks uint32) []byte {
	b := make([]byte, blockBytes)
	content := b[blockHeader:]
	copy(content, magic)
	binary.BigEndian.PutUint64(content[logIDAt:], logID)
	binary.BigEndian.PutUint32(content[segmentNumberAt:], number)
	binary.BigEndian.PutUint32(content[blockCountAt:], blocks)
	sealBlock(seedOf(logID, number), 0, b, blockInfo{}) // adds the checksum; the block belongs to no record
	return b
}

// decodeSegment returns the number of blocks of a segment. b is its first block. ok is false if
// b is corrupt, or does not belong to that log and that segment.
func decodeSegment(logID uint64, number uint32, b []byte) (blocks uint32, ok bool) {
	header, ok := openBlock(seedOf(logID, number), 0, b)
	content := b[blockHeader:]
	if !ok || header != (blockInfo{}) || string(content[:len(magic)]) != magic {
		return 0, false
	}
	storedID := binary.BigEndian.Uint64(content[logIDAt:])
	storedNumber := binary.BigEndian.Uint32(content[segmentNumberAt:])
	if storedID != logID || storedNumber != number {
		return 0, false
	}
	return binary.BigEndian.Uint32(content[blockCountAt:]), true
}

// read returns size bytes of the contents of the blocks, starting at offset. A block has a header of 20 bytes
// and 492 bytes of content, and offset counts only the content. So offset 1,000 is byte 16 of the content of
// block 2.
func (seg *segment) read(offset uint32, size int) ([]byte, error) {
	first := offset / contentBytes
	skip := int(offset % contentBytes)
	blocks := (skip + size + contentBytes - 1) / contentBytes
	raw := make([]byte, blocks*blockBytes)
	if _, err := seg.file.ReadAt(raw, int64(first)*blockBytes); err != nil {
		return nil, fmt.Errorf("read %s: %w", segmentName(seg.number), err)
	}
	return payloadOf(raw)[skip : skip+size], nil
}

// payloadOf removes the headers of the blocks in raw, in place, and returns their contents.
func payloadOf(raw []byte) []byte {
	n := 0
	for at := 0; at < len(raw); at += blockBytes {
		n += copy(raw[n:], raw[at+blockHeader:at+blockBytes])
	}
	return raw[:n]
}
