package gray

import (
	"context"
	"fmt"
	"sync"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/leasenode/leasenode/bench/internal/sut"
)

// disk delays fsync and fdatasync through seccomp_unotify(2). Unlike ptrace, this does not stop
// a process at its other system calls.
type disk struct {
	listener int
	stop     context.CancelFunc
	running  sync.WaitGroup

	mu           sync.Mutex
	delay        time.Duration
	stalledUntil time.Time
}

// notification is struct seccomp_notif.
type notification struct {
	id uint64
	_  [72]byte
}

// response is struct seccomp_notif_resp.
type response struct {
	id    uint64
	_     [12]byte
	flags uint32
}

// openDisk intercepts the syncs of t, and of the processes that it starts from now on.
func openDisk(t *thread) (*disk, error) {
	d := &disk{}
	if err := t.do(d.installFilter); err != nil {
		return nil, fmt.Errorf("intercept fsync with seccomp (needs Linux 5.19): %w", err)
	}
	ctx, stop := context.WithCancel(context.Background())
	d.stop = stop
	d.running.Go(func() { d.receiveLoop(ctx) })
	return d, nil
}

func (d *disk) installFilter() error {
	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		return err
	}
	filter := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS}, // the system call number
		{Code: unix.BPF_JMP | unix.BPF_JEQ, K: unix.SYS_FSYNC, Jt: 2},
		{Code: unix.BPF_JMP | unix.BPF_JEQ, K: unix.SYS_FDATASYNC, Jt: 1},
		{Code: unix.BPF_RET, K: unix.SECCOMP_RET_ALLOW},
		{Code: unix.BPF_RET, K: unix.SECCOMP_RET_USER_NOTIF},
	}
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	// Without WAIT_KILLABLE_RECV, each signal would restart the call and its delay.
	const flags = unix.SECCOMP_FILTER_FLAG_NEW_LISTENER | unix.SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV
	fd, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, flags, uintptr(unsafe.Pointer(&program)))
	if errno != 0 {
		return errno
	}
	d.listener = int(fd)
	return nil
}

func (d *disk) receiveLoop(ctx context.Context) {
	const pollMillis = 50
	for ctx.Err() == nil {
		fds := []unix.PollFd{{Fd: int32(d.listener), Events: unix.POLLIN}}
		if _, err := unix.Poll(fds, pollMillis); err != nil || fds[0].Revents&unix.POLLIN == 0 {
			continue
		}
		var n notification
		if _, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(d.listener), unix.SECCOMP_IOCTL_NOTIF_RECV, uintptr(unsafe.Pointer(&n))); errno != 0 {
			continue // interrupted by a signal
		}
		d.mu.Lock()
		wait := max(d.delay, time.Until(d.stalledUntil))
		d.mu.Unlock()
		if wait == 0 {
			d.resume(n)
			continue
		}
		d.running.Go(func() {
			sut.Sleep(ctx, wait)
			d.resume(n)
		})
	}
}

// resume lets the kernel execute the call, unless the caller has been killed.
func (d *disk) resume(n notification) {
	r := response{id: n.id, flags: unix.SECCOMP_USER_NOTIF_FLAG_CONTINUE}
	for errno := unix.EINTR; errno == unix.EINTR; {
		_, _, errno = unix.Syscall(unix.SYS_IOCTL, uintptr(d.listener), unix.SECCOMP_IOCTL_NOTIF_SEND, uintptr(unsafe.Pointer(&r)))
	}
}

func (d *disk) setDelay(delay time.Duration) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.delay = delay
}

func (d *disk) stall(until time.Time) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.stalledUntil = until
}

func (d *disk) close() {
	d.stop()
	d.running.Wait()
	_ = unix.Close(d.listener)
}
