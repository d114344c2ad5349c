package interfaces

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"time"
)

// cli starts a process for each command.
type cli struct {
	binary string
	env    []string
	cpu    time.Duration // of all processes that have exited
}

func openCLI(binary string, addrs []string) (*driver, error) {
	binary, err := filepath.Abs(binary)
	if err != nil {
		return nil, err
	}
	c := &cli{binary: binary, env: []string{"LEASENODE_ENDPOINTS=" + strings.Join(addrs, ","), "LEASENODE_OUTPUT=json"}}
	w := &writer{acquire: c.acquire, renew: c.renew}
	return &driver{
		name:  "CLI",
		cpu:   func() (time.Duration, error) { return c.cpu, nil },
		close: func() error { return nil },
		calls: map[operation]call{
			acquire: w.acquireAll,
			renew:   w.renewAll,
			list:    c.listing("list"),
			history: c.listing("history"),
			watch:   c.watch,
		},
	}, nil
}

// run runs a command, and passes its output to read.
func (c *cli) run(ctx context.Context, read func(io.Reader) error, args ...string) error {
	cmd := exec.CommandContext(ctx, c.binary, args...)
	cmd.Env = c.env
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		return err
	}
	if err := cmd.Start(); err != nil {
		return err
	}
	readErr := read(stdout)
	_, _ = io.Copy(io.Discard, stdout)
	if err := errors.Join(cmd.Wait(), readErr); err != nil {
		readErr = fmt.Errorf("%w: %s", err, &stderr)
	}
	c.cpu += cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()
	return readErr
}

func (c *cli) acquire(ctx context.Context, key string) (uint64, error) {
	var result struct{ Epoch uint64 }
	decode := func(r io.Reader) error { return json.NewDecoder(r).Decode(&result) }
	err := c.run(ctx, decode, "acquire", key, "--owner", owner, "--ttl", ttl.String())
	return result.Epoch, err
}

func (c *cli) renew(ctx context.Context, key string, epoch uint64) error {
	ignore := func(io.Reader) error { return nil }
	return c.run(ctx, ignore, "renew", key, "--owner", owner, "--ttl", ttl.String(), "--epoch", strconv.FormatUint(epoch, 10))
}

// listing counts the keys in the output of a command. Decoding the output would add to the command's time.
func (c *cli) listing(command string) call {
	return func(ctx context.Context, j job) (n int, err error) {
		err = c.run(ctx, func(r io.Reader) error {
			text, err := io.ReadAll(r)
			n = bytes.Count(text, []byte(j.prefix))
			return err
		}, command, "--prefix", j.prefix)
		return n, err
	}
}

// watch kills the command at the end of its listing.
func (c *cli) watch(ctx context.Context, j job) (n int, _ error) {
	ctx, kill := context.WithCancel(ctx)
	defer kill()
	synced := false
	err := c.run(ctx, func(r io.Reader) error {
		defer kill()
		lines := bufio.NewScanner(r)
		for !synced && lines.Scan() {
			n += bytes.Count(lines.Bytes(), []byte(j.prefix))
			synced = bytes.Contains(lines.Bytes(), []byte(`"synced"`))
		}
		return lines.Err()
	}, "watch", "--sync", "--prefix", j.prefix)
	if synced {
		return n, nil
	}
	return n, err
}
