//go:build !linux

package local

import (
	"os"
	"time"
)

// setLock fails, because unlocking could drop a lock that SQLite has taken in this process.
func setLock(*os.File, lockKind, lockRange) bool { return false }

func sleepInKernel(d time.Duration) { time.Sleep(d) }
