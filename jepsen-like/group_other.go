//go:build !unix

package main

import (
	"errors"
	"os/exec"
)

func ownGroup(*exec.Cmd) {}

func pauseGroup(*exec.Cmd) error         { return errors.ErrUnsupported }
func resumeGroup(*exec.Cmd) error        { return nil }
func terminateGroup(cmd *exec.Cmd) error { return cmd.Process.Kill() }
func killAll(cmd *exec.Cmd) error        { return cmd.Process.Kill() }
