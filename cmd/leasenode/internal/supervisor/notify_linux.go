package supervisor

import (
	"crypto/rand"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

const (
	notifyVariable = "NOTIFY_SOCKET="
	notifyTimeout  = time.Second
	// maxNotification is systemd's limit for a message. It also holds the control data of one.
	maxNotification = 4096
)

// proxyNotifications resends the command's sd_notify messages from this process until stop is
// called, because systemd accepts them only from the main process of a service. It returns the
// environment for the command.
func proxyNotifications(env []string) (commandEnv []string, stop func()) {
	i := slices.IndexFunc(env, func(v string) bool {
		return strings.HasPrefix(v, notifyVariable+"/") || strings.HasPrefix(v, notifyVariable+"@")
	})
	if i < 0 {
		return env, func() {}
	}

	manager := &net.UnixAddr{Net: "unixgram", Name: strings.TrimPrefix(env[i], notifyVariable)}
	name := "@leasenode/" + rand.Text()
	conn, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Net: "unixgram", Name: name})
	if err != nil {
		return env, func() {} // the command can still notify directly
	}

	raw, _ := conn.SyscallConn() // these calls cannot fail on an open socket
	_ = raw.Control(func(fd uintptr) { _ = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_PASSCRED, 1) })
	var wg sync.WaitGroup
	wg.Go(func() {
		for {
			readable := resendNotification(conn, manager)
			if !readable {
				return
			}
		}
	})
	commandEnv = slices.Clone(env)
	commandEnv[i] = notifyVariable + name
	return commandEnv, func() {
		_ = conn.SetReadDeadline(time.Now().Add(relayDelay)) // for the last messages
		wg.Wait()
		_ = conn.Close()
	}
}

// resendNotification passes on one message with its file descriptors, and reports whether conn is
// still readable. Anyone can write to conn, so the sender must be a descendant or the same user.
func resendNotification(conn *net.UnixConn, manager *net.UnixAddr) bool {
	text := make([]byte, maxNotification)
	oob := make([]byte, maxNotification)
	n, oobn, _, _, err := conn.ReadMsgUnix(text, oob)
	if err != nil {
		return false
	}

	var trusted bool
	var files []int
	var rights []byte
	controls, _ := unix.ParseSocketControlMessage(oob[:oobn]) // without them, it is not trusted
	for _, control := range controls {
		if sender, err := unix.ParseUnixCredentials(&control); err == nil {
			trusted = int(sender.Uid) == os.Getuid() || isDescendant(int(sender.Pid))
			continue
		}
		files, err = unix.ParseUnixRights(&control)
		if err == nil {
			rights = unix.UnixRights(files...)
		}
	}

	if trusted {
		// Lock remains the main process, so that it is not killed before it has released the key.
		lines := strings.Split(string(text[:n]), "\n")
		lines = slices.DeleteFunc(lines, func(line string) bool { return strings.HasPrefix(line, "MAINPID") })
		_ = conn.SetWriteDeadline(time.Now().Add(notifyTimeout))
		// If this fails, systemd reports the missing message.
		_, _, _ = conn.WriteMsgUnix([]byte(strings.Join(lines, "\n")), rights, manager)
	}
	for _, fd := range files {
		_ = unix.Close(fd)
	}
	return true
}

func isDescendant(pid int) bool {
	for pid != 0 && pid != os.Getpid() {
		pid, _ = strconv.Atoi(readStatus(pid, "PPid")) // 0 if it has exited
	}
	return pid != 0
}
