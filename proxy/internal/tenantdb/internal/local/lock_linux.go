package local

import (
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// Locks of an open file description are independent of the POSIX locks that SQLite takes in this process.
const testLock = unix.F_OFD_GETLK

// setLock replaces this descriptor's lock on a range of a file, and reports false if another lock conflicts with that.
func setLock(file *os.File, kind lockKind, r lockRange) bool {
	types := [...]int16{noLock: unix.F_UNLCK, sharedLock: unix.F_RDLCK, exclusiveLock: unix.F_WRLCK}
	return unix.FcntlFlock(file.Fd(), unix.F_OFD_SETLK, &unix.Flock_t{Type: types[kind], Start: r.start, Len: r.length}) == nil
}

// sleepInKernel waits for another process. Unlike [time.Sleep], it also ends in a simulation whose clock has stopped
// because a goroutine waits for a mutex.
func sleepInKernel(d time.Duration) { _ = unix.Nanosleep(new(unix.NsecToTimespec(int64(d))), nil) }
