//go:build !unix

package lifeline

import (
	"errors"
	"net"
)

func keepOpen(*net.UnixConn) error { return errors.ErrUnsupported }
