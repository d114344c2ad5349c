package syscalltest

import (
	"fmt"
	"runtime"
	"testing"
	"unsafe"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
)

// Fault fails one call of pwrite64, fsync or fdatasync. write is left out, because Go's runtime needs it.
type Fault struct {
	t     *testing.T
	errno unix.Errno
	skip  int // the number of calls that succeed before it
	fired bool
}

// EachFault runs test with a fault in the first call, then in the second, and so on, until [Fault.During] has made no
// such call. It does that for several errors, and skips the test on a kernel that cannot inject them.
func EachFault(t *testing.T, test func(t *testing.T, f *Fault)) {
	for _, errno := range []unix.Errno{unix.EIO, unix.ENOSPC, unix.EINVAL} {
		for skip := 0; ; skip++ {
			f := &Fault{errno: errno, skip: skip}
			passed := t.Run(fmt.Sprint(unix.ErrnoName(errno), " in call ", skip+1), func(t *testing.T) {
				f.t = t
				test(t, f)
				require.True(t, f.fired || skip > 0, "nothing was written or synced")
			})
			if !passed || !f.fired {
				break
			}
		}
	}
}

// During runs operation, and requires it to return the fault's error if the fault has occurred, and nil otherwise. It
// reports whether the fault has occurred. Other goroutines, also those that operation starts, are not affected.
func (f *Fault) During(operation func() error) (fired bool) {
	f.t.Helper()
	done, err := unix.Eventfd(0, unix.EFD_CLOEXEC)
	require.NoError(f.t, err)
	defer unix.Close(done)

	var listener int
	installed, result := make(chan error), make(chan error, 1)
	go func() {
		runtime.LockOSThread() // never unlocked, so that the filter ends with the thread
		var err error
		listener, err = installFilter()
		installed <- err
		if err == nil {
			err = operation()
			_, _ = unix.Write(done, []byte{7: 1})
			result <- err
		}
	}()
	if err := <-installed; err != nil {
		f.t.Skipf("needs Linux 5.19, and permission to install a seccomp listener: %v", err)
	}
	defer unix.Close(listener)
	f.respondUntil(listener, done)

	if err := <-result; f.fired {
		require.ErrorContains(f.t, err, f.errno.Error()) // bbolt and raft do not wrap all errors
	} else {
		require.NoError(f.t, err)
	}
	return f.fired
}

// installFilter makes the kernel suspend the calls of this thread, and report them on a descriptor: see seccomp_unotify(2).
func installFilter() (listener int, err error) {
	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		return 0, err
	}
	filter := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS}, // the number of the call; Jt skips instructions if it is K
		{Code: unix.BPF_JMP | unix.BPF_JEQ, K: unix.SYS_PWRITE64, Jt: 3},
		{Code: unix.BPF_JMP | unix.BPF_JEQ, K: unix.SYS_FSYNC, Jt: 2},
		{Code: unix.BPF_JMP | unix.BPF_JEQ, K: unix.SYS_FDATASYNC, Jt: 1},
		{Code: unix.BPF_RET, K: unix.SECCOMP_RET_ALLOW},
		{Code: unix.BPF_RET, K: unix.SECCOMP_RET_USER_NOTIF},
	}
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	// Without WAIT_KILLABLE_RECV, a signal would restart the call, and so undo its fault.
	const flags = unix.SECCOMP_FILTER_FLAG_NEW_LISTENER | unix.SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV
	fd, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, flags, uintptr(unsafe.Pointer(&program)))
	if errno != 0 {
		return 0, errno
	}
	return int(fd), nil
}

// respondUntil fails or resumes each suspended call, until done is readable.
func (f *Fault) respondUntil(listener, done int) {
	for calls := 0; ; {
		fds := []unix.PollFd{{Fd: int32(listener), Events: unix.POLLIN}, {Fd: int32(done), Events: unix.POLLIN}}
		_, _ = unix.Poll(fds, -1) // after a signal, neither is ready
		if fds[1].Revents != 0 {
			return
		}
		var call notification
		if fds[0].Revents&unix.POLLIN == 0 || ioctl(listener, unix.SECCOMP_IOCTL_NOTIF_RECV, unsafe.Pointer(&call)) != 0 {
			continue
		}
		r := response{id: call.id, flags: unix.SECCOMP_USER_NOTIF_FLAG_CONTINUE}
		if calls == f.skip {
			r = response{id: call.id, errno: -int32(f.errno)}
		}
		// A signal can still withdraw a call that has only just been received. The call is then reported again.
		if ioctl(listener, unix.SECCOMP_IOCTL_NOTIF_SEND, unsafe.Pointer(&r)) == 0 {
			f.fired = f.fired || calls == f.skip
			calls++
		}
	}
}

// notification is struct seccomp_notif.
type notification struct {
	id uint64
	_  [72]byte
}

// response is struct seccomp_notif_resp.
type response struct {
	id    uint64
	_     int64
	errno int32
	flags uint32
}

func ioctl(fd int, request uintptr, arg unsafe.Pointer) unix.Errno {
	for {
		if _, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(fd), request, uintptr(arg)); errno != unix.EINTR {
			return errno
		}
	}
}
