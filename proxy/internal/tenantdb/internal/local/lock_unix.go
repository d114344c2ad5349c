//go:build unix && !linux

package local

import (
	"os"
	"syscall"
)

const testLock = syscall.F_GETLK

// lockShared fails, because unlocking could drop a lock that SQLite has taken in this process.
func lockShared(*os.File, int64) (unlock func(), ok bool) { return nil, false }
