//go:build !unix

package parentpipe

import (
	"errors"
	"os"
)

func supported() error { return errors.ErrUnsupported }

// Open returns [errors.ErrUnsupported]: this platform has no inherited file descriptors.
func Open(uintptr) (*os.File, error) { return nil, errors.ErrUnsupported }
