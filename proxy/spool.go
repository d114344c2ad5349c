package proxy

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"sync"

	"github.com/leasenode/leasenode/internal/base/connlimit"
	"github.com/leasenode/leasenode/proxy/internal/core"
)

const (
	// maxSpoolBytes limits the files of all spools together. They also get at most an eighth of the memory, because
	// TMPDIR is often in memory, and has the tenants' databases too.
	maxSpoolBytes = 1 << 30
	// maxSpoolFiles limits their number. They also get at most one descriptor for every 32 requests.
	maxSpoolFiles = 1024
)

var (
	errSpoolsFull  = errors.New("the key or the replica has too many uploads without a Content-Length in progress")
	errSpoolFailed = errors.New("the replica cannot keep an upload without a Content-Length in TMPDIR")
)

// lengthRequiredError means that a body is too large for a spool.
type lengthRequiredError struct{ limit int64 }

func (e lengthRequiredError) Error() string {
	return fmt.Sprintf("the application's server needs the length of a body, and this one exceeds the %d bytes that "+
		"the proxy can keep in order to find it; send a Content-Length", e.limit)
}

// spoolSpace shares the space for files between keys, as [admission] shares memory. It is safe for concurrent use.
type spoolSpace struct {
	maxBodyBytes int64

	mu     sync.Mutex
	places core.Places
}

func newSpoolSpace(limits connlimit.Proxy) *spoolSpace {
	bytes := min(limits.RequestBytes/4, maxSpoolBytes) // requests get half of the memory
	files := min(max(limits.Requests/32, 2), maxSpoolFiles)
	return &spoolSpace{maxBodyBytes: bytes / 2, places: core.NewPlaces(files, bytes)}
}

// resize changes the size of a place, where 0 means that it is not taken. If that exceeds a limit, it frees the place,
// and returns false.
func (s *spoolSpace) resize(place *core.Place, bytes int64) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if place.Bytes > 0 {
		s.places.Release(*place)
	}
	place.Bytes = bytes
	if bytes > 0 && !s.places.Take(*place) {
		place.Bytes = 0
		return false
	}
	return true
}

// spool keeps a request's body: in memory up to maxBufferedBytes, and otherwise in a file without a name. It is not safe
// for concurrent use, but its readers may outlive it, and then fail.
type spool struct {
	space *spoolSpace
	key   *core.Share

	size   int64
	memory []byte
	file   *os.File
	place  core.Place // of the file
}

func (s *spool) fitsInMemory(data []byte) bool { return s.size+int64(len(data)) <= maxBufferedBytes }

// write appends data. After an error, the spool can only be closed.
func (s *spool) write(data []byte) error {
	size := s.size + int64(len(data))
	if s.fitsInMemory(data) {
		s.memory, s.size = append(s.memory, data...), size
		return nil
	}
	if size > s.space.maxBodyBytes {
		return lengthRequiredError{s.space.maxBodyBytes}
	}
	if s.file == nil {
		s.place = core.Place{Key: s.key, Connection: new(core.Share)}
	}
	if !s.space.resize(&s.place, size) {
		return errSpoolsFull
	}
	if err := s.writeFile(data); err != nil {
		return fmt.Errorf("%w: %w", errSpoolFailed, err)
	}
	s.size = size
	return nil
}

func (s *spool) writeFile(data []byte) (err error) {
	if s.file == nil {
		s.file, err = os.CreateTemp("", "leasenode-upload-")
		if err != nil {
			return err
		}
		_ = os.Remove(s.file.Name()) // now, so that a crash leaves nothing
		data, s.memory = append(s.memory, data...), nil
	}
	_, err = s.file.Write(data)
	return err
}

// reader returns what has been written.
func (s *spool) reader() io.Reader {
	if s.file == nil {
		return bytes.NewReader(s.memory)
	}
	return io.NewSectionReader(s.file, 0, s.size)
}

// close gives the file's space back.
func (s *spool) close() {
	if s.file != nil {
		_ = s.file.Close()
		_ = os.Remove(s.file.Name()) // Windows cannot remove an open file
	}
	if s.place.Bytes > 0 {
		s.space.resize(&s.place, 0)
	}
}
