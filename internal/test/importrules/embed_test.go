package importrules_test

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// embedder is a program of another module that owns a key.
const embedder = `package main

import (
	"context"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/lease"
)

func main() {
	c, err := client.Dial([]string{"127.0.0.1:7201"})
	if err != nil {
		panic(err)
	}
	h, err := holder.New(c, holder.Config{Owner: "o", TTL: 10 * time.Second})
	if err != nil {
		panic(err)
	}
	defer h.Close()
	err = h.Run(context.Background(), "k", func(_ context.Context, l *holder.Lease) error { return l.Check() })
	println(lease.CodeOf(err))
}
`

// TestWhatAnEmbedderLinks compiles a program of another module, without a network, and
// holds what comes with it.
func TestWhatAnEmbedderLinks(t *testing.T) {
	dir := t.TempDir()
	top, err := filepath.Abs(root)
	if err != nil {
		t.Fatal(err)
	}
	mod, err := os.ReadFile(filepath.Join(top, "go.mod"))
	if err != nil {
		t.Fatal(err)
	}
	sum, err := os.ReadFile(filepath.Join(top, "go.sum"))
	if err != nil {
		t.Fatal(err)
	}
	path := strings.TrimSuffix(module, "/")
	// The versions that ours asks for are what there is without a network.
	others := strings.Replace(string(mod), "module "+path, "module made.up/embedder", 1)
	for name, text := range map[string]string{
		"go.mod":  others + "\nrequire " + path + " v0.0.0\n\nreplace " + path + " => " + top + "\n",
		"go.sum":  string(sum),
		"main.go": embedder,
	} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	command := func(args ...string) string {
		t.Helper()
		cmd := exec.CommandContext(t.Context(), "go", args...)
		var stderr bytes.Buffer
		cmd.Dir, cmd.Stderr = dir, &stderr
		cmd.Env = append(os.Environ(), "GOWORK=off", "GOPROXY=off", "GOFLAGS="+os.Getenv("GOFLAGS")+" -mod=mod")
		out, err := cmd.Output()
		if err != nil {
			t.Fatalf("go %s: %v\n%s", strings.Join(args, " "), err, &stderr)
		}
		return string(out)
	}
	command("build", "-o", os.DevNull, ".")
	linked := strings.Fields(command("list", "-deps", "."))
	if len(linked) < 10 {
		t.Fatalf("%q", linked)
	}
	ours := []string{"internal/base/flow", "internal/base/wakeup", "internal/base/timerheap", "internal/base/tlsfiles", "holder", "holder/client", "holder/internal/clock", "internal/base/logqueue", "holder/internal/retry", "lease", "internal/rpc/callstream", "api/leasepb", "internal/rpc/wire"}
	for _, pkg := range linked {
		if name, own := strings.CutPrefix(pkg, module); own && !slices.Contains(ours, name) {
			t.Errorf("it links %s of ours", name)
		}
		for _, unwanted := range embedded() {
			if within(pkg, unwanted) {
				t.Errorf("it links %s", pkg)
			}
		}
	}
}
