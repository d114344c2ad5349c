package fsm

import "syscall"

// dropPages removes size bytes of a read-only file mapping from the resident set. They stay in the page
// cache. A failure is harmless.
func dropPages(address, size uintptr) {
	_, _, _ = syscall.Syscall(syscall.SYS_MADVISE, address, size, syscall.MADV_DONTNEED)
}
