package slow

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Disk simulates a slow disk for unmodified programs, by delaying their calls of fsync and fdatasync ("syncs").
// It uses seccomp_unotify(2), which unlike ptrace does not stop a process at its other system calls:
//
//	installFilter   tells the kernel to suspend each sync, and to report it on a descriptor, the listener
//	receivePending  reads those reports, and starts a goroutine for each, so that syncs wait concurrently
//	hold            sleeps for the delay
//	resume          tells the kernel to execute the sync
type Disk struct {
	listener *os.File
	conn     syscall.RawConn // of listener
	stop     context.CancelFunc
	running  sync.WaitGroup

	mu           sync.Mutex
	delay        time.Duration
	stalledUntil time.Time
	delayed      Syncs
}

// Syncs counts delayed syncs.
type Syncs struct {
	Count int
	// Held is their total delay, from when the disk learned of each.
	Held time.Duration
}

// notification is the kernel's report of a suspended call, struct seccomp_notif. Only its ID is needed.
type notification struct {
	id uint64
	_  [72]byte
}

// response tells the kernel what to do with a suspended call. It is struct seccomp_notif_resp.
type response struct {
	id    uint64
	_     [12]byte
	flags uint32
}

// OpenDisk intercepts the syncs of t, and of the processes that it starts from now on.
func OpenDisk(t *Thread) (*Disk, error) {
	d := &Disk{}
	if err := t.Do(d.installFilter); err != nil {
		return nil, fmt.Errorf("intercept fsync with seccomp (needs Linux 5.19): %w", err)
	}
	ctx, stop := context.WithCancel(context.Background())
	d.stop = stop
	d.running.Go(func() { d.receiveLoop(ctx) })
	return d, nil
}

// installFilter makes the kernel suspend each sync of the calling thread, and report it to d.listener.
func (d *Disk) installFilter() error {
	// The kernel requires this of an unprivileged thread that installs a filter.
	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		return err
	}

	// This BPF program runs at each system call. Jt is the number of instructions to skip if the call's number
	// equals K. So both syncs jump to the last instruction, and all other calls are allowed.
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

	// Use Go's poller: a blocking system call would keep other goroutines from running on time.
	if err := unix.SetNonblock(int(fd), true); err != nil {
		return errors.Join(err, unix.Close(int(fd)))
	}
	d.listener = os.NewFile(fd, "seccomp")
	d.conn, _ = d.listener.SyscallConn() // fails only for a nil file
	return nil
}

// receiveLoop handles the suspended syncs until ctx is done.
func (d *Disk) receiveLoop(ctx context.Context) {
	for ctx.Err() == nil {
		// Because the function returns false, Read calls it again whenever the listener becomes readable. Read
		// returns after Close, or if a signal made the listener report an error to the poller.
		_ = d.conn.Read(func(fd uintptr) bool {
			d.receivePending(ctx, fd)
			return false
		})
		// After such an error, receive without the poller.
		_ = d.conn.Control(func(fd uintptr) { d.receivePending(ctx, fd) })
	}
}

// receivePending handles the syncs that are waiting, and returns when there are no more. It polls before each
// receive, because the ioctl would block despite O_NONBLOCK.
func (d *Disk) receivePending(ctx context.Context, fd uintptr) {
	for ctx.Err() == nil {
		fds := []unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}
		if _, err := unix.Poll(fds, 0); err != nil || fds[0].Revents&unix.POLLERR != 0 {
			continue // interrupted by a signal
		}
		if fds[0].Revents&unix.POLLIN == 0 {
			return
		}
		var n notification
		_, _, errno := unix.Syscall(unix.SYS_IOCTL, fd, unix.SECCOMP_IOCTL_NOTIF_RECV, uintptr(unsafe.Pointer(&n)))
		if errno == 0 {
			received := time.Now()
			d.running.Go(func() {
				d.hold(ctx, received)
				d.resume(n)
			})
		}
	}
}

// hold waits until a sync is due.
func (d *Disk) hold(ctx context.Context, received time.Time) {
	d.mu.Lock()
	wait := max(d.delay, d.stalledUntil.Sub(received))
	d.mu.Unlock()
	if wait == 0 {
		return
	}
	sleep(ctx, wait-time.Since(received))
	d.mu.Lock()
	defer d.mu.Unlock()
	d.delayed.Count++
	d.delayed.Held += time.Since(received)
}

// resume lets the kernel execute the call, unless the caller has been killed.
func (d *Disk) resume(n notification) {
	_ = d.conn.Control(func(fd uintptr) {
		r := response{id: n.id, flags: unix.SECCOMP_USER_NOTIF_FLAG_CONTINUE}
		for errno := unix.EINTR; errno == unix.EINTR; {
			_, _, errno = unix.Syscall(unix.SYS_IOCTL, fd, unix.SECCOMP_IOCTL_NOTIF_SEND, uintptr(unsafe.Pointer(&r)))
		}
	})
}

// SetDelay sets the time that is added to each later sync.
func (d *Disk) SetDelay(delay time.Duration) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.delay = delay
}

// Stall blocks later syncs until the given time.
func (d *Disk) Stall(until time.Time) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.stalledUntil = until
}

// Delayed returns the syncs that have been delayed so far.
func (d *Disk) Delayed() Syncs {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.delayed
}

// Close waits for the disk's goroutines. Pending syncs may fail, and later ones do.
func (d *Disk) Close() {
	d.stop()
	_ = d.listener.Close()
	d.running.Wait()
}
