//go:build !linux

package proxy

import "errors"

func findServer(string) (exited func() bool, err error) {
	return nil, errors.New("only on Linux does the proxy know all processes of the command")
}

func findOtherDatabases() []string { return nil }
