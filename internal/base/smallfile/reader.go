package smallfile

import (
	"errors"
	"sync"
)

// A Reader is for paths that are read more than once. It reads a stream (see [IsStream]) only the first time, and then
// repeats the result: another read would find nothing, or block forever. Other files are read each time.
//
// The zero value is ready to use. It is safe for concurrent use.
type Reader struct {
	mu      sync.Mutex
	streams map[string]stream // by path
}

// stream is the result of reading one.
type stream struct {
	content []byte
	err     error
}

// ReadUpTo is like the function [ReadUpTo]. The caller must not modify the result.
func (r *Reader) ReadUpTo(path string, limit int) ([]byte, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if s, ok := r.streams[path]; ok {
		return s.content, s.err
	}
	isStream := IsStream(path) // a writer may remove its pipe as soon as it is done
	content, err := ReadUpTo(path, limit)
	if consumed := err == nil || errors.Is(err, ErrRejected); isStream && consumed {
		if r.streams == nil {
			r.streams = map[string]stream{}
		}
		r.streams[path] = stream{content, err}
	}
	return content, err
}
