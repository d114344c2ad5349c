package storage

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"math"
	"time"

	"github.com/hashicorp/raft"
)

// This file defines how a raft.Log is stored. Each entry includes the checksum of the one before it, so
// an intact entry that is left over from an overwritten part of the log is detected too.
//
// The format, with sizes in bytes and big-endian numbers:
//
//	previous  4  checksum of the entry before; 0 for the first of a log
//	checksum  4  CRC-32C of the index as 8 bytes, previous, and what follows
//	term      8
//	type      1
//	appended  8  Unix nanoseconds; the smallest int64 for no time
//	length    4  of data
//	data, and then extensions to the end

const (
	// The offsets of the fields.
	entrySumAt      = 4
	entryTermAt     = 8
	entryTypeAt     = 16
	entryAppendedAt = 17
	entryLengthAt   = 25

	entryHeader = 29 // the size of all fields before the data
	noTime      = math.MinInt64
)

// castagnoli returns the table for CRC-32C, which is hardware-accelerated.
func castagnoli() *crc32.Table { return crc32.MakeTable(crc32.Castagnoli) }

// encodeEntry returns the stored form of log. previous is the checksum of the entry before it.
func encodeEntry(log *raft.Log, previous uint32) ([]byte, error) {
	if uint64(len(log.Data)) > math.MaxUint32 {
		return nil, fmt.Errorf("entry %d is too large: %d bytes", log.Index, len(log.Data))
	}
	v := make([]byte, entryHeader, entryHeader+len(log.Data)+len(log.Extensions))
	binary.BigEndian.PutUint32(v, previous)
	binary.BigEndian.PutUint64(v[entryTermAt:], log.Term)
	v[entryTypeAt] = byte(log.Type)
	appended := int64(noTime)
	if !log.AppendedAt.IsZero() {
		appended = log.AppendedAt.UnixNano()
	}

	binary.BigEndian.PutUint64(v[entryAppendedAt:], uint64(appended))
	binary.BigEndian.PutUint32(v[entryLengthAt:], uint32(len(log.Data)))
	v = append(v, log.Data...)
	v = append(v, log.Extensions...)
	binary.BigEndian.PutUint32(v[entrySumAt:], sumEntry(log.Index, v))
	return v, nil
}

// sumEntry computes the checksum that the entry v must have at index.
func sumEntry(index uint64, v []byte) uint32 {
	var head [8 + 4]byte // the index, and the field "previous"
	binary.BigEndian.PutUint64(head[:], index)
	copy(head[8:], v[:entrySumAt])
	return crc32.Update(crc32.Checksum(head[:], castagnoli()), castagnoli(), v[entryTermAt:])
}

func entryPrevious(v []byte) uint32 { return binary.BigEndian.Uint32(v) }
func entrySum(v []byte) uint32      { return binary.BigEndian.Uint32(v[entrySumAt:]) }

// verifyEntry returns an error if v is not the entry that was stored at index.
func verifyEntry(index uint64, v []byte) error {
	if len(v) < entryHeader {
		return fmt.Errorf("entry has %d bytes, expected at least %d", len(v), entryHeader)
	}
	if sumEntry(index, v) != entrySum(v) {
		return errors.New("checksum mismatch")
	}
	if uint64(binary.BigEndian.Uint32(v[entryLengthAt:])) > uint64(len(v)-entryHeader) {
		return errors.New("length mismatch")
	}
	return nil
}

// decodeEntry decodes the verified entry v into log, which aliases v.
func decodeEntry(index uint64, v []byte, log *raft.Log) {
	*log = raft.Log{Index: index, Term: binary.BigEndian.Uint64(v[entryTermAt:]), Type: raft.LogType(v[entryTypeAt])}
	if appended := int64(binary.BigEndian.Uint64(v[entryAppendedAt:])); appended != noTime {
		log.AppendedAt = time.Unix(0, appended)
	}
	end := entryHeader + int(binary.BigEndian.Uint32(v[entryLengthAt:]))
	if end > entryHeader {
		log.Data = v[entryHeader:end:end]
	}
	if end < len(v) {
		log.Extensions = v[end:]
	}
}
