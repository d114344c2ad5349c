package audit

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"github.com/gofrs/flock"

	"github.com/leasenode/leasenode/lease"
)

// NotAuditLogError means that a file has lines, and not those of a trail.
type NotAuditLogError struct{ Path string }

func (e *NotAuditLogError) Error() string {
	return fmt.Sprintf("%s has lines, but not those of an audit trail: name another file", e.Path)
}

// SelectionError means that a trail has other operations than those that were to be added.
type SelectionError struct {
	Path string
	Has  Filter
}

func (e *SelectionError) Error() string {
	renewals := "without"
	if e.Has.Renewals {
		renewals = "with"
	}
	return fmt.Sprintf("%s has the operations of keys with the prefix %q, %s renewals: go on with the same, or name another file", e.Path, e.Has.Prefix, renewals)
}

// LockedError means that another process writes the trail.
type LockedError struct{ Path string }

func (e *LockedError) Error() string {
	return fmt.Sprintf("another process writes %s: stop it, or name another file", e.Path)
}

// File is a trail that this process alone writes, or a pipe.
type File struct {
	*os.File
	lock *flock.Flock // nil for a pipe
}

// Close closes the file, and lets others write it.
func (f *File) Close() error {
	err := f.File.Close()
	if f.lock != nil {
		err = errors.Join(err, f.lock.Close())
	}
	return err
}

// OpenFile opens the trail at path to go on with it, and returns the position of its last line; zero
// for a new one. A trail of another selection is refused: what it has left out would be a gap that
// nobody sees. An incomplete log entry at its end, which a crash can leave, is removed: it comes
// again. Other lines are never removed.
//
// What is no regular file, such as a named pipe, is opened to write, and has no position. A pipe waits
// for its reader. The caller has to close the file. The lock is a file beside it, with .lock at the end
// of its name, and ends with the process.
func OpenFile(path string, selection Filter) (*File, lease.Position, error) {
	if info, err := os.Stat(path); err == nil && !info.Mode().IsRegular() {
		pipe, err := os.OpenFile(path, os.O_WRONLY, 0)
		return &File{File: pipe}, lease.Position{}, err
	}
	if _, err := os.Stat(filepath.Dir(path)); err != nil {
		return nil, lease.Position{}, err
	}
	if target, err := filepath.EvalSymlinks(path); err == nil {
		path = target // the lock is that of the file, under whatever name
	}
	lock := flock.New(path + ".lock")
	taken, err := lock.TryLock()
	if err == nil && !taken {
		err = &LockedError{Path: path}
	}
	if err != nil {
		return nil, lease.Position{}, errors.Join(err, lock.Close())
	}
	file, position, err := openTrail(path, selection)
	if err != nil {
		return nil, lease.Position{}, errors.Join(err, lock.Close())
	}
	return &File{File: file, lock: lock}, position, nil
}

func openTrail(path string, selection Filter) (*os.File, lease.Position, error) {
	file, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE|os.O_APPEND, 0o640)
	if err != nil {
		return nil, lease.Position{}, err
	}
	position, end, err := resume(file)
	if err == nil && position != (lease.Position{}) {
		err = checkSelection(file, selection)
	}
	if err == nil {
		err = file.Truncate(end) // only what is certainly a trail is changed
	}
	if err != nil {
		return nil, lease.Position{}, errors.Join(err, file.Close())
	}
	return file, position, nil
}

// checkSelection returns a [*SelectionError] unless the first line of a trail has that selection.
func checkSelection(file *os.File, selection Filter) error {
	line, err := bufio.NewReader(io.NewSectionReader(file, 0, firstRead)).ReadBytes('\n')
	if err != nil {
		return err
	}
	var first Mark
	if err := json.Unmarshal(line, &first); err != nil || first.Filter == nil {
		return &NotAuditLogError{Path: file.Name()}
	}
	if *first.Filter != selection {
		return &SelectionError{Path: file.Name(), Has: *first.Filter}
	}
	return nil
}

// firstRead is how much of the end of a file is read first. An entry of the log is rarely longer.
const firstRead = 64 << 10

// resume returns the last position in file, and where its line ends; what follows is an incomplete log
// entry. Both are zero for a new trail.
func resume(file *os.File) (lease.Position, int64, error) {
	info, err := file.Stat()
	if err != nil || info.Size() == 0 {
		return lease.Position{}, 0, err
	}
	for length := int64(firstRead); ; length *= 4 {
		start := max(0, info.Size()-length)
		tail := make([]byte, info.Size()-start)
		if _, err := file.ReadAt(tail, start); err != nil && err != io.EOF {
			return lease.Position{}, 0, err
		}
		position, end := lastPosition(tail)
		switch {
		case end > 0 && isOurs(tail[end:]):
			return position, start + int64(end), nil
		case end == 0 && start == 0 && !bytes.ContainsRune(tail, '\n') && isOurs(tail): // not even its first line is complete
			return lease.Position{}, 0, nil
		case end > 0 || start == 0:
			return lease.Position{}, 0, &NotAuditLogError{Path: file.Name()}
		}
	}
}

// isOurs reports whether what is at the end of a file can be an incomplete log entry: lines of a trail
// without a position, and a part of one.
func isOurs(tail []byte) bool {
	for line := range bytes.Lines(tail) {
		var o Operation
		var m Mark
		whole := line[len(line)-1] == '\n'
		switch {
		case whole && json.Unmarshal(line, &o) == nil && o.Op != "":
		case whole && json.Unmarshal(line, &m) == nil && m.Event == EventGap:
		case !whole && (matches(line, `{"index":`) || matches(line, `{"event":`)):
		default:
			return false
		}
	}
	return true
}

// matches reports whether line begins with start, or is the beginning of it.
func matches(line []byte, start string) bool {
	n := min(len(line), len(start))
	return string(line[:n]) == start[:n]
}

// lastPosition returns the position of the last line in tail that has one, and where that line ends; 0
// if none has. The first line of tail may be cut.
func lastPosition(tail []byte) (position lease.Position, end int) {
	for end = bytes.LastIndexByte(tail, '\n') + 1; end > 0; {
		start := bytes.LastIndexByte(tail[:end-1], '\n') + 1
		var line struct {
			Position string `json:"position"`
		}
		if json.Unmarshal(tail[start:end], &line) == nil && line.Position != "" {
			if p, err := lease.ParsePosition(line.Position); err == nil {
				return p, end
			}
		}
		end = start
	}
	return lease.Position{}, 0
}
