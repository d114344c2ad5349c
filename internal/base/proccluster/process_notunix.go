//go:build !unix

package proccluster

import (
	"os"
	"syscall"
)

// termination is os.Kill because this platform has no SIGTERM.
var termination = os.Kill

func attributes() *syscall.SysProcAttr { return &syscall.SysProcAttr{} }
