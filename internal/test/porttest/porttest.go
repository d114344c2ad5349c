// Package porttest reserves ports for the duration of a test.
package porttest

import (
	"testing"

	"github.com/leasenode/leasenode/internal/base/portblock"
)

// Claim reserves a block of ports.
func Claim(t testing.TB) *portblock.Block {
	t.Helper()
	ports, err := portblock.Claim()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = ports.Close() })
	return ports
}

// Addrs reserves n addresses.
func Addrs(t *testing.T, n int) []string {
	t.Helper()
	addrs, err := Claim(t).Addrs(n)
	if err != nil {
		t.Fatal(err)
	}
	return addrs
}

// Row reserves n consecutive ports and returns the first.
func Row(t *testing.T, n int) int {
	t.Helper()
	first, err := Claim(t).Row(n)
	if err != nil {
		t.Fatal(err)
	}
	return first
}
