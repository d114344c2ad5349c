//go:build unix

package supervisor

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
)

const shell = "/bin/sh"

// CheckExecutable returns an *[ExitError] if a command does not exist or cannot be executed.
func CheckExecutable(command string) error {
	if _, err := lookPath(command); err != nil {
		return notExecutable(command, err)
	}
	return nil
}

// lookPath finds a command as a shell does, including in relative directories of PATH.
func lookPath(command string) (string, error) {
	path, err := exec.LookPath(command)
	if errors.Is(err, exec.ErrDot) {
		return "./" + path, nil
	}
	return path, err
}

// startCommand starts the command as a child of the guard, and returns its process ID.
func startCommand(args, env []string) (int, error) {
	path, err := lookPath(args[0])
	if err != nil {
		return 0, err
	}
	// systemd sets these variables to the ID of the process that may use its sockets and its watchdog. If they
	// name lock, the guard's parent, they must be changed to name the command, whose ID is not known before it
	// starts. So a shell sets them to its own ID ($$), and then replaces itself with the command, which keeps that
	// ID. LISTEN_PIDFDID identifies lock in another way, so it is removed.
	var exports strings.Builder
	for _, name := range []string{"LISTEN_PID", "WATCHDOG_PID"} {
		if slices.Contains(env, fmt.Sprintf("%s=%d", name, os.Getppid())) {
			exports.WriteString("export " + name + "=$$; ")
		}
	}
	if exports.String() != "" {
		script := exports.String() + `unset LISTEN_PIDFDID; exec "$@"`
		path = shell
		args = append([]string{"sh", "-c", script, "sh"}, args...)
	}

	attr := &syscall.ProcAttr{Env: env, Files: []uintptr{0, 1, 2}, Sys: commandAttributes()}
	pid, err := syscall.ForkExec(path, args, attr)
	// The kernel cannot execute a script without a "#!" line. Pass it to sh, as a shell would.
	if errors.Is(err, syscall.ENOEXEC) && isText(path) {
		return syscall.ForkExec(shell, append([]string{"sh", path}, args[1:]...), attr)
	}
	// The kernel reports a missing interpreter as if the script were missing.
	if errors.Is(err, syscall.ENOENT) && isText(path) {
		err = fmt.Errorf(`the interpreter on its "#!" line (does it have CRLF line endings?): %w`, err)
	}
	return pid, err
}

// isText distinguishes a script from a binary for another platform, which has a zero byte near its start.
func isText(path string) bool {
	file, err := os.Open(path)
	if err != nil {
		return false
	}
	defer func() { _ = file.Close() }()
	head := make([]byte, 80)
	n, _ := file.Read(head) // an empty file is a valid script
	return !slices.Contains(head[:n], 0)
}

// notExecutable returns the error for a command that cannot be started, with the exit code that a shell would use.
func notExecutable(command string, err error) *ExitError {
	code := ExitNotExecutable
	if errors.Is(err, exec.ErrNotFound) || errors.Is(err, fs.ErrNotExist) {
		code = ExitNotFound
	}
	if inner, ok := errors.AsType[*exec.Error](err); ok {
		err = inner.Err
	}
	return &ExitError{Code: code, Err: fmt.Errorf("cannot run %q: %w", command, err)}
}
