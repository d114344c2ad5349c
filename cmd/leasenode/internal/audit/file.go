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

	"github.com/leasenode/leasenode/internal/base/atomicfile"
	"github.com/leasenode/leasenode/lease"
)

// NotAuditLogError means that a file is neither empty nor an audit log.
type NotAuditLogError struct{ Path string }

func (e *NotAuditLogError) Error() string {
	return fmt.Sprintf("%s is not an audit log: choose another file", e.Path)
}

// FilterMismatchError means that an existing audit log was written with a different [Filter].
type FilterMismatchError struct {
	Path     string
	Existing Filter
}

func (e *FilterMismatchError) Error() string {
	renewals := "without"
	if e.Existing.Renewals {
		renewals = "with"
	}
	return fmt.Sprintf("%s was written with the prefix %q, %s renewals: use the same filter or choose another file", e.Path, e.Existing.Prefix, renewals)
}

// LockedError means that another process is writing the audit log.
type LockedError struct{ Path string }

func (e *LockedError) Error() string {
	return fmt.Sprintf("%s is locked by another process: stop it or choose another file", e.Path)
}

// File is an exclusively locked audit log file, or a pipe.
type File struct {
	*os.File
	lock *flock.Flock // nil for a pipe
}

// Close closes the file and releases the lock.
func (f *File) Close() error {
	err := f.File.Close()
	if f.lock != nil {
		err = errors.Join(err, f.lock.Close())
	}
	return err
}

// OpenFile opens the audit log at path for appending and returns its last position, which is zero
// for a new file. It rejects a file written with a different filter, which would hide a gap. It
// truncates an incomplete trailing log entry, as left by a crash, so that [Follow] can rewrite it.
// It never removes other lines.
//
// A non-regular file, such as a named pipe, is opened for writing and has no position. Opening a
// pipe blocks until it has a reader.
//
// The caller must close the file. The lock, on path + ".lock", is also released when the process
// exits.
func OpenFile(path string, filter Filter) (*File, lease.Position, error) {
	if info, err := os.Stat(path); err == nil && !info.Mode().IsRegular() {
		pipe, err := os.OpenFile(path, os.O_WRONLY, 0)
		return &File{File: pipe}, lease.Position{}, err
	}
	if _, err := os.Stat(filepath.Dir(path)); err != nil {
		return nil, lease.Position{}, err
	}
	path, err := atomicfile.Resolve(path) // all symlinks share one lock
	if err != nil {
		return nil, lease.Position{}, err
	}
	lock := flock.New(path + ".lock")
	taken, err := lock.TryLock()
	if err == nil && !taken {
		err = &LockedError{Path: path}
	}
	if err != nil {
		return nil, lease.Position{}, errors.Join(err, lock.Close())
	}
	file, position, err := openLog(path, filter)
	if err != nil {
		return nil, lease.Position{}, errors.Join(err, lock.Close())
	}
	return &File{File: file, lock: lock}, position, nil
}

func openLog(path string, filter Filter) (*os.File, lease.Position, error) {
	file, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE|os.O_APPEND, 0o640)
	if err != nil {
		return nil, lease.Position{}, err
	}
	position, end, err := resume(file)
	if err == nil && position != (lease.Position{}) {
		err = checkFilter(file, filter)
	}
	if err == nil {
		err = file.Truncate(end) // only after verifying that it is an audit log
	}
	if err != nil {
		return nil, lease.Position{}, errors.Join(err, file.Close())
	}
	return file, position, nil
}

// checkFilter returns a [*FilterMismatchError] unless the first line records the given filter.
func checkFilter(file *os.File, filter Filter) error {
	line, err := bufio.NewReader(io.NewSectionReader(file, 0, firstRead)).ReadBytes('\n')
	if err != nil {
		return err
	}
	var first Mark
	if err := json.Unmarshal(line, &first); err != nil || first.Filter == nil {
		return &NotAuditLogError{Path: file.Name()}
	}
	if *first.Filter != filter {
		return &FilterMismatchError{Path: file.Name(), Existing: *first.Filter}
	}
	return nil
}

// firstRead is the initial number of bytes read from the end of a file. Few log entries are longer.
const firstRead = 64 << 10

// resume returns the last position in file and the offset after its line. Anything beyond that is
// an incomplete log entry. Both are zero for a new audit log.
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
		case end > 0 && isIncompleteEntry(tail[end:]):
			return position, start + int64(end), nil
		case end == 0 && start == 0 && !bytes.ContainsRune(tail, '\n') && isIncompleteEntry(tail): // not even its first line is complete
			return lease.Position{}, 0, nil
		case end > 0 || start == 0:
			return lease.Position{}, 0, &NotAuditLogError{Path: file.Name()}
		}
	}
}

// isIncompleteEntry reports whether tail consists of audit log lines, the last of which may be
// truncated.
func isIncompleteEntry(tail []byte) bool {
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

// matches reports whether either of line and start is a prefix of the other.
func matches(line []byte, start string) bool {
	n := min(len(line), len(start))
	return string(line[:n]) == start[:n]
}

// lastPosition returns the last position in tail and the offset after its line, or zeros if there
// is none. The first line of tail may be partial.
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
