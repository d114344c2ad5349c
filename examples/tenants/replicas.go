package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"strconv"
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
	for s.replica = 1; s.replica <= 3; s.replica++ {
		name := s.name()
		cmd := exec.CommandContext(ctx, self, append(os.Args[1:], "--replica", strconv.Itoa(s.replica))...)
		cmd.Stderr = os.Stderr
		cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
		if err := cmd.Start(); err != nil {
			return err
		}
		fmt.Printf("%s  http://%s  process %d\n", name, s.listen(), cmd.Process.Pid)
		all.Go(func() {
			if err := cmd.Wait(); ctx.Err() == nil {
				fmt.Printf("%s exited: %v\n", name, err)
			}
		})
	}
	return nil
}
