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

// The format of an entry, numbers big-endian:
//
//	previous  4  checksum of the entry before; 0 for the first of a log
//	checksum  4  CRC-32C of the index as 8 bytes, previous, and what follows
//	term      8
//	type      1
//	appended  8  Unix nanoseconds; the smallest int64 for no time
//	length    4  of data
//	data, and then extensions to the end

const (
	entrySummed = 8 // offset of the first byte after the checksum
	entryHeader = 29
	noTime      = math.MinInt64
)

// castagnoli returns the table for CRC-32C, which is hardware-accelerated.
func castagnoli() *crc32.Table { return crc32.MakeTable(crc32.Castagnoli) }

// encodeEntry returns the stored form of log. previous is the checksum of the entry before it.
func encodeEntry(log *raft.Log, previous uint32) ([]byte, error) {
	if len(log.Data) > math.MaxUint32 {
		return nil, fmt.Errorf("entry %d is too large: %d bytes", log.Index, len(log.Data))
	}
	v := make([]byte, entryHeader, entryHeader+len(log.Data)+len(log.Extensions))
	binary.BigEndian.PutUint32(v, previous)
	binary.BigEndian.PutUint64(v[8:], log.Term)
	v[16] = byte(log.Type)
	appended := int64(noTime)
	if !log.AppendedAt.IsZero() {
		appended = log.AppendedAt.UnixNano()
	}
	binary.BigEndian.PutUint64(v[17:], uint64(appended))
	binary.BigEndian.PutUint32(v[25:], uint32(len(log.Data)))
	v = append(append(v, log.Data...), log.Extensions...)
	binary.BigEndian.PutUint32(v[4:], sumEntry(log.Index, v))
	return v, nil
}

func sumEntry(index uint64, v []byte) uint32 {
	var head [12]byte
	binary.BigEndian.PutUint64(head[:], index)
	copy(head[8:], v[:4])
	return crc32.Update(crc32.Checksum(head[:], castagnoli()), castagnoli(), v[entrySummed:])
}

func entryPrevious(v []byte) uint32 { return binary.BigEndian.Uint32(v) }
func entrySum(v []byte) uint32      { return binary.BigEndian.Uint32(v[4:]) }

// verifyEntry returns an error if v is not the entry that was stored at index.
func verifyEntry(index uint64, v []byte) error {
	if len(v) < entryHeader {
		return fmt.Errorf("entry has %d bytes, expected at least %d", len(v), entryHeader)
	}
	if sumEntry(index, v) != entrySum(v) {
		return errors.New("checksum mismatch")
	}
	if uint64(binary.BigEndian.Uint32(v[25:])) > uint64(len(v)-entryHeader) {
		return errors.New("length mismatch")
	}
	return nil
}

// decodeEntry decodes the verified entry v into log, which aliases v.
func decodeEntry(index uint64, v []byte, log *raft.Log) {
	*log = raft.Log{Index: index, Term: binary.BigEndian.Uint64(v[8:]), Type: raft.LogType(v[16])}
	if appended := int64(binary.BigEndian.Uint64(v[17:])); appended != noTime {
		log.AppendedAt = time.Unix(0, appended)
	}
	end := entryHeader + int(binary.BigEndian.Uint32(v[25:]))
	if end > entryHeader {
		log.Data = v[entryHeader:end:end]
	}
	if end < len(v) {
		log.Extensions = v[end:]
	}
}
