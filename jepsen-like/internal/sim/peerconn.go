package sim

import (
	"bytes"
	"time"
)

// peerConn is a connection to a peer on which a snapshot can stop halfway. Pausing the reader in
// InstallSnapshot would not achieve that, because raft buffers a small snapshot and sends it in one write.
type peerConn struct {
	*connEnd
	proc *process
}

// snapshotMagic is how a snapshot starts.
const snapshotMagic = "LEASENOD"

// Write sends the start of a snapshot in two halves, with failpoints between them. Other data passes
// unchanged.
func (c peerConn) Write(b []byte) (int, error) {
	if !bytes.HasPrefix(b, []byte(snapshotMagic)) {
		return c.connEnd.Write(b)
	}
	half, err := c.connEnd.Write(b[:len(b)/2])
	if err != nil {
		return half, err
	}
	c.proc.maybePause(pauseTransfer)
	if _, fires := c.proc.tryFailpoint(stallTransfer); fires {
		time.Sleep(lostAfter) // the first half arrives
		c.out.silence()       // the rest is dropped, without an error
	}
	rest, err := c.connEnd.Write(b[half:])
	return half + rest, err
}
