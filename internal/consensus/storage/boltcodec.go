package storage

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"math"

	"github.com/hashicorp/go-msgpack/v2/codec"
	"github.com/hashicorp/raft"
)

// This file defines the values in raft.db, a bbolt file that is written with the library raft-boltdb.
//
// That library can store only a raft.Log, which it encodes in msgpack without a checksum. So the raft.Log serves as a
// mere envelope, with only Index and Data set:
//
//	Index          Data
//	a log index    the log entry, in this package's checksummed format (entry.go)
//	metadataIndex  the metadata record, which has the range of the log and raft's vote, wrapped in a [seal]

// metadataIndex is the key of the metadata record, which changes with every append. It is the highest possible key, so
// the record is in the last page of the tree, which an append rewrites anyway.
const metadataIndex uint64 = math.MaxUint64

// boltLog returns the raft.Log that stores data at index.
func boltLog(index uint64, data []byte) *raft.Log { return &raft.Log{Index: index, Data: data} }

// boltCoder encodes and decodes envelopes as raft-boltdb does, for code that accesses the file without that
// library. It is not safe for concurrent use.
type boltCoder struct {
	encoder *codec.Encoder
	decoder *codec.Decoder
	encoded []byte
}

func newBoltCoder() *boltCoder {
	handle := &codec.MsgpackHandle{}
	return &boltCoder{encoder: codec.NewEncoderBytes(nil, handle), decoder: codec.NewDecoderBytes(nil, handle)}
}

// encode returns the stored value for data at index. The next call overwrites it.
func (c *boltCoder) encode(index uint64, data []byte) ([]byte, error) {
	c.encoded = c.encoded[:0]
	c.encoder.ResetBytes(&c.encoded)
	if err := c.encoder.Encode(boltLog(index, data)); err != nil {
		return nil, fmt.Errorf("encode entry %d: %w", index, err)
	}
	return c.encoded, nil
}

// decode returns the data in the value that is stored at index. No checksum covers the envelope, so it is verified by
// encoding the data again, and comparing the bytes.
func (c *boltCoder) decode(index uint64, value []byte) ([]byte, error) {
	var log raft.Log
	c.decoder.ResetBytes(value)
	if err := c.decoder.Decode(&log); err != nil {
		return nil, fmt.Errorf("invalid raft-boltdb value: %w", err)
	}
	again, err := c.encode(index, log.Data)
	if err != nil {
		return nil, err
	}
	if !bytes.Equal(again, value) {
		return nil, errors.New("invalid raft-boltdb value")
	}
	return log.Data, nil
}

// seal wraps the metadata record with what the next start needs to verify the file.
type seal struct {
	// transaction is the number of the bbolt transaction that wrote the seal. The next start compares it with the
	// file's newest transaction. Otherwise, if the disk lost a write, an older record could pass for the current one.
	transaction uint64
	// pending is the entries that are no longer part of the log, but may still be in the file, or the zero range.
	// raft-boltdb cannot write and delete in one transaction, so the transaction after the seal's deletes them.
	pending  Range
	metadata []byte
}

// The format of a seal, with sizes in bytes and big-endian numbers:
//
//	transaction    8
//	pending.First  8
//	pending.Last   8
//	metadata       the rest, up to the checksum
//	checksum       4  CRC-32C of everything before it
const (
	sealHeaderBytes   = 24                           // the three numbers
	sealOverheadBytes = sealHeaderBytes + crc32.Size // everything but the metadata
)

func (s seal) encode() []byte {
	b := make([]byte, 0, sealOverheadBytes+len(s.metadata))
	b = binary.BigEndian.AppendUint64(b, s.transaction)
	b = binary.BigEndian.AppendUint64(b, s.pending.First)
	b = binary.BigEndian.AppendUint64(b, s.pending.Last)
	b = append(b, s.metadata...)
	return binary.BigEndian.AppendUint32(b, crc32.Checksum(b, castagnoli()))
}

func decodeSeal(b []byte) (seal, error) {
	if len(b) < sealOverheadBytes || !endsWithChecksum(b) {
		return seal{}, errors.New("checksum mismatch in the metadata record")
	}
	return seal{
		transaction: binary.BigEndian.Uint64(b),
		pending:     Range{binary.BigEndian.Uint64(b[8:]), binary.BigEndian.Uint64(b[16:])},
		metadata:    b[sealHeaderBytes : len(b)-crc32.Size],
	}, nil
}

// endsWithChecksum reports whether the last bytes of b are the CRC-32C of the others.
func endsWithChecksum(b []byte) bool {
	end := len(b) - crc32.Size
	return crc32.Checksum(b[:end], castagnoli()) == binary.BigEndian.Uint32(b[end:])
}

// leftover returns the entries that c deletes and does not overwrite, which become [seal.pending]. If c deletes 5 to 9
// and writes 5 and 6, these are 7 to 9. It fails if they are not one range.
func (c LogChange) leftover() (Range, error) {
	if c.Delete.First == 0 || len(c.Put) == 0 { // nothing is deleted, or nothing is written
		return c.Delete, nil
	}
	first := c.Put[0].Index
	last := c.Put[len(c.Put)-1].Index
	switch {
	case last < c.Delete.First || first > c.Delete.Last: // no deleted entry is overwritten
		return c.Delete, nil
	case first <= c.Delete.First && last >= c.Delete.Last: // all are overwritten
		return Range{}, nil
	case first <= c.Delete.First: // the first ones are overwritten
		return Range{last + 1, c.Delete.Last}, nil
	case last >= c.Delete.Last: // the last ones are overwritten
		return Range{c.Delete.First, first - 1}, nil
	default:
		return Range{}, fmt.Errorf("cannot write entries %d to %d into %d to %d, which are pending truncation",
			first, last, c.Delete.First, c.Delete.Last)
	}
}
