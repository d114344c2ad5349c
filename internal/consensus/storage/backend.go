package storage

// Backend stores a node's log and vote. All writes and reads of them go through it. A test can
// wrap the real one with [Config].Wrap, to make the disk fail, hang or return wrong data.
//
// There is one Write at a time. Move and Read can be concurrent with it and with each other.
type Backend interface {
	// Write applies c atomically, even across a crash or power loss. When it returns nil, c has
	// been fsynced. After an error, the outcome is unknown and no further writes follow. The backend
	// retains the values in c.
	Write(c LogChange) error
	// Move makes room in the journal if that is due, so that a later Write need not. It changes no content.
	Move() error
	// Read returns a copy of the entry at index, or nil if there is none.
	Read(index uint64) ([]byte, error)
	// Close waits for the calls in progress. It can write, as Move does.
	Close() error
}

// LogChange is an atomic change of the log and its metadata. Deletions come before insertions.
type LogChange struct {
	// Metadata is the new metadata record.
	Metadata []byte
	// Delete is the range of entries to delete.
	Delete Range
	// Put are the entries to write, with consecutive ascending indexes.
	Put []Entry
}

// putBytes returns the size of the entries to write.
func (c LogChange) putBytes() uint64 {
	size := uint64(0)
	for _, e := range c.Put {
		size += uint64(len(e.Value))
	}
	return size
}

// Range is the range of indexes from First to Last, inclusive. The zero range is empty.
type Range struct{ First, Last uint64 }

func (r Range) has(index uint64) bool { return r.First > 0 && r.First <= index && index <= r.Last }

// size returns the number of indexes in the range.
func (r Range) size() uint64 {
	if r.First == 0 {
		return 0
	}
	return r.Last - r.First + 1
}

// Entry is a log entry as it is stored.
type Entry struct {
	Index uint64
	Value []byte
}
