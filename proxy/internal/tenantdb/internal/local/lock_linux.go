package local

import "golang.org/x/sys/unix"

// testLock also finds the locks of this process.
const testLock = unix.F_OFD_GETLK
