package app

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"
)

// FindServer looks for the descendants of this process that listen on a port, and returns a function that reports
// whether they have all exited.
//
// The proxy calls that function when the command has exited, before it releases the keys. A server can outlive the
// command, for example if the init process of another PID namespace has adopted it.
func FindServer(port string) (exited func() bool, err error) {
	system, err := procfs.NewDefaultFS()
	if err != nil {
		return nil, err
	}
	candidates, err := descendants(system)
	if err != nil {
		return nil, err
	}

	sockets := listeningSockets(system, port)
	var servers []procfs.Proc
	allVisible := len(sockets) > 0
	for _, process := range candidates {
		// For another user's process, either the call fails or all targets are empty.
		files, err := process.FileDescriptorTargets()
		if err != nil || (len(files) > 0 && slices.Max(files) == "") {
			allVisible = false
		}
		if slices.ContainsFunc(files, func(file string) bool { return sockets[file] }) {
			servers = append(servers, process)
		}
	}
	if servers == nil && allVisible {
		return nil, ErrForeignServer
	}
	if servers == nil {
		return nil, errors.New("no process of the command is seen to listen on the upstream's port")
	}

	// Signal 0 only tests whether a process exists.
	mayRun := func(p procfs.Proc) bool { return !errors.Is(unix.Kill(p.PID, 0), unix.ESRCH) }
	return func() bool { return !slices.ContainsFunc(servers, mayRun) }, nil
}

// listeningSockets returns the sockets that listen on port, by the names that they have in
// /proc/PID/fd.
func listeningSockets(system procfs.FS, port string) map[string]bool {
	//lint:ignore SA1019 Netlink is faster, but some sandboxes lack it, and this runs once per start.
	v4, _ := system.NetTCP()
	//lint:ignore SA1019 See above.
	v6, _ := system.NetTCP6() // IPv6 may be disabled
	names := map[string]bool{}
	for _, socket := range slices.Concat(v4, v6) {
		if socket.St == unix.BPF_TCP_LISTEN && strconv.FormatUint(socket.LocalPort, 10) == port {
			names[fmt.Sprintf("socket:[%d]", socket.Inode)] = true
		}
	}
	return names
}

// descendants returns the children of this process, their children, and so on.
func descendants(system procfs.FS) ([]procfs.Proc, error) {
	all, err := system.AllProcs()
	children := map[int][]procfs.Proc{}
	for _, process := range all {
		if stat, err := process.Stat(); err == nil && process.PID != os.Getpid() {
			children[stat.PPID] = append(children[stat.PPID], process)
		}
	}
	// This is a breadth-first search, in which found is also the queue.
	found := children[os.Getpid()]
	for i := 0; i < len(found); i++ {
		found = append(found, children[found[i].PID]...)
	}
	return found, err
}
