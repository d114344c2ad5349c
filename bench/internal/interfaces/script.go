package interfaces

import (
	"bufio"
	"context"
	_ "embed"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"github.com/leasenode/leasenode/bench/internal/proc"
)

// A script drives a client in another language. It reads lines of "OPERATION PREFIX KEYS", and responds to each with
// the number of keys that it has handled. It exits at the end of its input.
var (
	//go:embed driver.py
	pythonScript string
	//go:embed driver.mjs
	nodeScript string
)

func openPython(ctx context.Context, clients string, addrs []string) (*driver, error) {
	find := exec.CommandContext(ctx, filepath.Join(clients, "python/tests/find-python"))
	find.Stderr = os.Stderr
	python, err := find.Output()
	if err != nil {
		return nil, fmt.Errorf("find Python with aiohttp: %w", err)
	}
	cmd := exec.CommandContext(ctx, strings.TrimSpace(string(python)), "-B", "-c", pythonScript, strings.Join(addrs, ","))
	cmd.Env = append(os.Environ(), "PYTHONPATH="+filepath.Join(clients, "python/src"))
	return openScript("Python", cmd, acquire, renew, watch)
}

func openTypeScript(ctx context.Context, clients string, addrs []string) (*driver, error) {
	module, err := filepath.Abs(filepath.Join(clients, "typescript/dist/index.js"))
	if err != nil {
		return nil, err
	}
	if _, err := os.Stat(module); err != nil {
		return nil, fmt.Errorf(`%w; run "make typescript"`, err)
	}
	cmd := exec.CommandContext(ctx, "node", "--input-type=module", "--eval", nodeScript, module, strings.Join(addrs, ","))
	return openScript("TypeScript", cmd, operations()...)
}

// openScript starts a script that implements ops. It is killed when the command's context ends.
func openScript(name string, cmd *exec.Cmd, ops ...operation) (*driver, error) {
	cmd.Stderr = os.Stderr
	stdin, inErr := cmd.StdinPipe()
	stdout, outErr := cmd.StdoutPipe()
	if err := errors.Join(inErr, outErr); err != nil {
		return nil, err
	}
	if err := cmd.Start(); err != nil {
		return nil, err
	}

	d := &driver{
		name:  name,
		calls: map[operation]call{},
		cpu:   func() (time.Duration, error) { return proc.CPUOf(cmd.Process.Pid) },
		close: func() error { return errors.Join(stdin.Close(), cmd.Wait()) },
	}
	responses := bufio.NewReader(stdout)
	for _, op := range ops {
		d.calls[op] = func(_ context.Context, j job) (n int, err error) {
			if _, err := fmt.Fprintln(stdin, op, j.prefix, j.keys); err != nil {
				return 0, err
			}
			_, err = fmt.Fscanln(responses, &n)
			return n, err
		}
	}
	return d, nil
}
