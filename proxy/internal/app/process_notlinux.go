//go:build !linux

package app

import "errors"

// FindServer always fails on this platform.
func FindServer(string) (exited func() bool, err error) {
	return nil, errors.New("only on Linux does the proxy know all processes of the command")
}

// OtherDatabases finds none on this platform.
func OtherDatabases() []string { return nil }
