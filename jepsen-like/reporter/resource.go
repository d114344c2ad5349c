package reporter

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"

	"github.com/gofrs/flock"
)

// ErrBusy means that the resource was locked. The write was not attempted; do not report it.
var ErrBusy = errors.New("resource is busy")

// lockTimeout limits the wait for a file lock, which a paused process may hold.
const lockTimeout = 200 * time.Millisecond

// FileResource is a fenced resource for workloads that have none of their own. It rejects a
// token lower than the highest that it has seen for the key. It is safe for concurrent use by
// the processes of one machine.
//
// It appends every attempt to a file named by the key's SHA-256, in the form
//
//	SEQ HIGHEST TOKEN accepted|rejected AT HOLDER
//
// The files are not fsynced: they survive a process crash, but not a power failure.
type FileResource struct{ dir string }

// keyState is the last sequence number and the highest token of a key.
type keyState struct {
	seq     int
	highest uint64
}

// NewFileResource returns the resource stored in dir, which must exist.
func NewFileResource(dir string) *FileResource { return &FileResource{dir: dir} }

// Write accepts or rejects attempt, and returns it with Seq, At and Accepted set. A rejection
// is not an error. Write returns [ErrBusy] if it cannot lock the key within 200 ms.
func (r *FileResource) Write(attempt Write) (w Write, err error) {
	path := filepath.Join(r.dir, fmt.Sprintf("%x", sha256.Sum256([]byte(attempt.Key))))
	lock := flock.New(path + ".lock")
	ctx, cancel := context.WithTimeout(context.Background(), lockTimeout)
	defer cancel()
	if _, err := lock.TryLockContext(ctx, time.Millisecond); err != nil {
		if ctx.Err() != nil {
			err = ErrBusy
		}
		return attempt, errors.Join(err, lock.Close())
	}
	defer func() { err = errors.Join(err, lock.Close()) }()

	file, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o644)
	if err != nil {
		return attempt, err
	}
	defer func() { err = errors.Join(err, file.Close()) }()
	state, endOffset, err := readState(file)
	if err != nil {
		return attempt, err
	}

	attempt.Seq = state.seq + 1
	attempt.At = Now()
	attempt.Accepted = attempt.Token >= state.highest
	line := fmt.Sprintf("%d %d %d %s %d %s\n",
		attempt.Seq, max(state.highest, attempt.Token), attempt.Token, attempt.decision(), attempt.At, attempt.Holder)
	_, err = file.WriteAt([]byte(line), endOffset)
	return attempt, err
}

// readState parses the last complete line of file and returns the offset of its end. A killed
// writer may leave a partial line, which the next write overwrites.
func readState(file *os.File) (keyState, int64, error) {
	const maxLineBytes = 1024 // an owner has 256 bytes at most
	info, err := file.Stat()
	if err != nil {
		return keyState{}, 0, err
	}

	// Read enough for one complete line and one partial line.
	from := max(0, info.Size()-2*maxLineBytes)
	tail := make([]byte, info.Size()-from)
	if _, err := file.ReadAt(tail, from); err != nil && !errors.Is(err, io.EOF) {
		return keyState{}, 0, err
	}

	lastNewline := bytes.LastIndexByte(tail, '\n')
	if lastNewline < 0 { // no write has completed yet
		return keyState{}, from, nil
	}
	lineStart := bytes.LastIndexByte(tail[:lastNewline], '\n') + 1
	line := tail[lineStart:lastNewline]
	var state keyState
	if _, err := fmt.Sscan(string(line), &state.seq, &state.highest); err != nil {
		return keyState{}, 0, fmt.Errorf("resource file %s: invalid line %q", file.Name(), line)
	}
	return state, from + int64(lastNewline) + 1, nil
}
