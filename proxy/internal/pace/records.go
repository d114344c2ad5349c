package pace

import "encoding/binary"

// records follows the boundaries of the TLS records in a stream. A server processes a record only when it is complete,
// so a read of one byte can cause the work for 16 KiB. The zero value is at the start of a stream.
type records struct {
	header [5]byte // of the current record; it begins with the type, and ends with the length of the payload
	seen   int     // bytes of the current record, including its header
}

// advance returns the total size of the records that p completes, and whether one is part of a handshake.
func (r *records) advance(p []byte) (completed int, handshake bool) {
	const handshakeType = 22
	for len(p) > 0 {
		if r.seen < len(r.header) {
			copy(r.header[r.seen:], p)
		}
		// The size is wrong while the header is incomplete, but then p is too short to reach it.
		size := len(r.header) + int(binary.BigEndian.Uint16(r.header[3:]))
		n := min(len(p), size-r.seen)
		p = p[n:]
		r.seen += n
		if r.seen == size {
			completed += size
			handshake = handshake || r.header[0] == handshakeType
			r.seen = 0
		}
	}
	return completed, handshake
}
