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

// A systemd service reports its state, such as "READY=1", in datagrams to the Unix socket that NOTIFY_SOCKET names
// (sd_notify). By default, systemd accepts them only from the service's main process. In a service that runs
// "leasenode lock KEY -- COMMAND", that is the lock process, and not the command. So the lock process gives the command
// another socket, and resends to systemd what arrives there.

const (
	notifyVariable = "NOTIFY_SOCKET="
	notifyTimeout  = time.Second
	// maxNotification is systemd's limit on the bytes of a message. It is also enough for a message's control
	// data.
	maxNotification = 4096
)

// proxyNotifications resends the command's messages until stop is called. It returns the environment for the
// command, which is env unchanged if systemd expects no messages.
func proxyNotifications(env []string) (commandEnv []string, stop func()) {
	// The address is a path, or starts with "@" for a socket that has no file.
	i := slices.IndexFunc(env, func(v string) bool {
		return strings.HasPrefix(v, notifyVariable+"/") || strings.HasPrefix(v, notifyVariable+"@")
	})
	if i < 0 {
		return env, func() {}
	}

	systemd := &net.UnixAddr{Net: "unixgram", Name: strings.TrimPrefix(env[i], notifyVariable)}
	name := "@leasenode/" + rand.Text()
	conn, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Net: "unixgram", Name: name})
	if err != nil {
		return env, func() {} // the command can still notify directly
	}

	raw, _ := conn.SyscallConn() // these calls cannot fail on an open socket
	// SO_PASSCRED makes the kernel attach the sender's user and process ID to each message.
	_ = raw.Control(func(fd uintptr) { _ = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_PASSCRED, 1) })
	var wg sync.WaitGroup
	wg.Go(func() {
		for {
			readable := resendNotification(conn, systemd)
			if !readable {
				return
			}
		}
	})
	commandEnv = slices.Clone(env)
	commandEnv[i] = notifyVariable + name
	return commandEnv, func() {
		_ = conn.SetReadDeadline(time.Now().Add(relayDelay)) // a moment for the last messages to be resent
		wg.Wait()
		_ = conn.Close()
	}
}

// resendNotification passes on one message with its file descriptors, and reports whether conn is
// still readable. Anyone can write to conn, so the sender must be a descendant or the same user.
func resendNotification(conn *net.UnixConn, systemd *net.UnixAddr) bool {
	text := make([]byte, maxNotification)
	controlData := make([]byte, maxNotification)
	n, controlBytes, _, _, err := conn.ReadMsgUnix(text, controlData)
	if err != nil {
		return false
	}

	// The control data has the sender's credentials, and any file descriptors ("rights") that it passes along.
	var trusted bool
	var files []int
	var rights []byte
	controls, _ := unix.ParseSocketControlMessage(controlData[:controlBytes]) // without them, it is not trusted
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
		// With MAINPID, the command could declare itself the main process. systemd would then kill the lock process
		// when the command exits, before the key is released. So that line is dropped.
		lines := strings.Split(string(text[:n]), "\n")
		lines = slices.DeleteFunc(lines, func(line string) bool { return strings.HasPrefix(line, "MAINPID") })
		_ = conn.SetWriteDeadline(time.Now().Add(notifyTimeout))
		// If this fails, systemd reports the missing message.
		_, _, _ = conn.WriteMsgUnix([]byte(strings.Join(lines, "\n")), rights, systemd)
	}
	for _, fd := range files {
		_ = unix.Close(fd)
	}
	return true
}

// isDescendant reports whether the chain of parents leads from pid to this process.
func isDescendant(pid int) bool {
	for pid != 0 && pid != os.Getpid() {
		pid, _ = strconv.Atoi(readStatus(pid, "PPid")) // 0 if it has exited
	}
	return pid != 0
}
