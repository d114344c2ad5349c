package local

import "os"

// Progress changes whenever the application writes to the database. Unlike a [State], it also changes while a large
// transaction spills to the WAL.
type Progress struct {
	state                 State
	walBytes, walModified int64
}

// Progress returns the current value, which is only good for comparing with another.
func (c *Copy) Progress() (p Progress) {
	p.state, _ = c.State()
	if wal, err := os.Stat(c.walPath()); err == nil {
		p.walBytes, p.walModified = wal.Size(), wal.ModTime().UnixNano()
	}
	return p
}
