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
	seed   uint32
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
func createSegment(files FS, id uint64, number, blocks uint32) (*segment, error) {
	unfinished := segmentName(number) + unfinishedSuffix
	f, err := files.Create(unfinished)
	if err != nil {
		return nil, fmt.Errorf("create segment %d: %w", number, err)
	}

	seg := &segment{number: number, blocks: blocks, seed: seedOf(id, number), file: f}
	err = seg.fill(id)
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

// fill writes all blocks and makes them durable.
func (seg *segment) fill(id uint64) error {
	size := int64(seg.blocks) * blockBytes
	zeros := make([]byte, min(size, zeroBytes))
	for at := int64(0); at < size; at += int64(len(zeros)) {
		if _, err := seg.file.WriteAt(zeros[:min(size-at, int64(len(zeros)))], at); err != nil {
			return err
		}
	}
	if _, err := seg.file.WriteAt(encodeSegment(id, seg.number, seg.blocks), 0); err != nil {
		return err
	}
	return seg.file.Sync()
}

// encodeSegment returns the first block of a segment. block.go describes its format.
func encodeSegment(id uint64, number, blocks uint32) []byte {
	b := make([]byte, blockBytes)
	content := b[blockHeader:]
	copy(content, magic)
	binary.BigEndian.PutUint64(content[len(magic):], id)
	binary.BigEndian.PutUint32(content[len(magic)+8:], number)
	binary.BigEndian.PutUint32(content[len(magic)+12:], blocks)
	sealBlock(seedOf(id, number), 0, b, blockInfo{})
	return b
}

// decodeSegment returns the number of blocks of a segment. b is its first block. ok is false if
// b is corrupt, or does not belong to the log id and the segment number.
func decodeSegment(id uint64, number uint32, b []byte) (blocks uint32, ok bool) {
	p, ok := openBlock(seedOf(id, number), 0, b)
	content := b[blockHeader:]
	if !ok || p != (blockInfo{}) || string(content[:len(magic)]) != magic {
		return 0, false
	}
	storedID := binary.BigEndian.Uint64(content[len(magic):])
	storedNumber := binary.BigEndian.Uint32(content[len(magic)+8:])
	if storedID != id || storedNumber != number {
		return 0, false
	}
	return binary.BigEndian.Uint32(content[len(magic)+12:]), true
}

// read returns size bytes of the contents of the blocks, starting at offset.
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
