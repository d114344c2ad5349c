//go:build unix && !linux

package local

import "syscall"

const testLock = syscall.F_GETLK
