// Package diskspace measures the space of a file system. It supports Linux, macOS and FreeBSD.
package diskspace

// Space is in bytes.
type Space struct {
	// Free is what an unprivileged process can still write.
	Free  uint64
	Total uint64
}

// Of returns the space of the file system that has path. On other systems, the error is [errors.ErrUnsupported].
func Of(path string) (Space, error) { return measure(path) }
