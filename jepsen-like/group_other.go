//go:build !unix

package main

import (
	"errors"
	"os/exec"
	"strings"
)

// shellArgs splits command on spaces, because there is no POSIX shell.
func shellArgs(command string) []string { return strings.Fields(command) }

func ownGroup(*exec.Cmd) {}

func startGuarded(cmd *exec.Cmd) (kill func(), err error) { return func() {}, cmd.Start() }

func pauseTree(*exec.Cmd) error          { return errors.ErrUnsupported }
func resumeTree(*exec.Cmd) error         { return nil }
func terminateGroup(cmd *exec.Cmd) error { return cmd.Process.Kill() }
func killTree(cmd *exec.Cmd) error       { return cmd.Process.Kill() }
