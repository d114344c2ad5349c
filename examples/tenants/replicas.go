package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"sync"
	"syscall"
)

// startReplicas runs three replicas, each in a process of its own, until ctx ends.
func (s settings) startReplicas(ctx context.Context) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	var all sync.WaitGroup
	defer all.Wait()

	for i := range 3 {
		name := fmt.Sprintf("r%d", i+1)
		listen := fmt.Sprintf("127.0.0.1:%d", s.port+i)
		args := append(os.Args[1:], "--name", name, "--listen", listen)

		cmd := exec.CommandContext(ctx, self, args...)
		cmd.Stderr = os.Stderr
		cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
		if err := cmd.Start(); err != nil {
			return err
		}

		fmt.Printf("%s  http://%s  process %d\n", name, listen, cmd.Process.Pid)
		all.Go(func() {
			err := cmd.Wait()
			if ctx.Err() == nil {
				fmt.Printf("%s exited: %v\n", name, err)
			}
		})
	}
	return nil
}
