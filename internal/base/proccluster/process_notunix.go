//go:build !unix

package proccluster

import (
	"os"
	"syscall"
)

// termination kills: this system cannot ask a process to stop.
var termination = os.Kill

func attributes() *syscall.SysProcAttr { return &syscall.SysProcAttr{} }
