package devcluster

import (
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/leasenode/leasenode/internal/base/portblock"
	"github.com/leasenode/leasenode/internal/base/quote"
	"github.com/leasenode/leasenode/internal/test/porttest"
)

// TestSuggestedPorts checks that the suggested ports can be used together, and that the
// nodes of a founded cluster keep their peer ports.
func TestSuggestedPorts(t *testing.T) {
	first := porttest.Row(t, 2)
	for port := first; port < first+2; port++ {
		taken, err := net.Listen("tcp", portblock.Addr(port))
		if err != nil {
			t.Fatal(err)
		}
		defer func() { _ = taken.Close() }()
	}
	plan := Plan{Nodes: 1, Dir: t.TempDir(), APIPort: first, PeerPort: first + 1}
	err := plan.checkPorts(t.Context())
	if err == nil {
		t.Fatal("the ports are taken")
	}
	_, rest, _ := strings.Cut(err.Error(), "or choose other ports: ")
	text, _, _ := strings.Cut(rest, " (with make: ")
	flags := strings.Fields(text)
	if len(flags) != 4 || flags[0] != "--api-port" || flags[2] != "--peer-port" || flags[1] == flags[3] {
		t.Error(err)
	}
	if err := os.WriteFile(filepath.Join(plan.Dir, layoutFile), []byte("{}"), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := plan.checkPorts(t.Context()); !strings.Contains(err.Error(), "--data-dir "+quote.ShellWord(plan.Dir+"-2")) {
		t.Error(err)
	}
}

// TestWebPortsMove checks that ports of the HTTP interface that nobody has chosen give way to others.
func TestWebPortsMove(t *testing.T) {
	first := porttest.Row(t, 12)
	plan := Plan{Nodes: 3, Dir: t.TempDir(), APIPort: first, PeerPort: first + 3, WebPort: first + 6, AutoWebPort: true}
	if plan.chooseWebPorts(t.Context()); plan.WebPort != first+6 {
		t.Errorf("free ports have moved to %d", plan.WebPort)
	}
	taken, err := net.Listen("tcp", portblock.Addr(first+7))
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = taken.Close() }()
	for name, port := range map[string]int{"in use": first + 6, "those of clients": first + 1} {
		moved := plan
		moved.WebPort = port
		if moved.chooseWebPorts(t.Context()); moved.WebPort == port || moved.validate() != nil {
			t.Errorf("ports that are %s: %d, %v", name, moved.WebPort, moved.validate())
		}
		chosen := plan
		chosen.WebPort, chosen.AutoWebPort = port, false
		if chosen.chooseWebPorts(t.Context()); chosen.WebPort != port {
			t.Errorf("chosen ports that are %s have moved to %d", name, chosen.WebPort)
		}
	}
}

func TestPortZeroMovesOnlyTheDefaultWebPort(t *testing.T) {
	for _, isDefault := range []bool{true, false} {
		plan := Plan{Nodes: MaxNodes, Dir: "data", WebPort: 7401, AutoWebPort: isDefault}
		if err := plan.choosePorts(porttest.Claim(t)); err != nil {
			t.Fatal(err)
		}
		if err := plan.validate(); err != nil || (plan.WebPort > 7401) != isDefault {
			t.Errorf("default web port: %t; got %+v, %v", isDefault, plan, err)
		}
	}
}

func TestLayoutWithTooManyNodes(t *testing.T) {
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, layoutFile), []byte(`{"nodes":11}`), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := NodeDirs(dir); err == nil || !strings.Contains(err.Error(), "it lists 11 nodes") {
		t.Errorf("got %v, want an error with the node count", err)
	}
}
