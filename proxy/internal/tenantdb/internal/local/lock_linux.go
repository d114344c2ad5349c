package local

import (
	"os"

	"golang.org/x/sys/unix"
)

// Locks of an open file description are independent of the POSIX locks that SQLite takes in this process.
const testLock = unix.F_OFD_GETLK

// lockShared takes a shared lock on a byte of a file, unless that has an exclusive one.
func lockShared(file *os.File, offset int64) (unlock func(), ok bool) {
	set := func(kind int16) error {
		return unix.FcntlFlock(file.Fd(), unix.F_OFD_SETLK, &unix.Flock_t{Type: kind, Start: offset, Len: 1})
	}
	return func() { _ = set(unix.F_UNLCK) }, set(unix.F_RDLCK) == nil
}
