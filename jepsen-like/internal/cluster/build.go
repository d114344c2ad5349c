package cluster

import (
	"context"
	"fmt"
	"os/exec"
	"path/filepath"
)

const module = "github.com/leasenode/leasenode"

// Binaries holds the paths of the node binaries.
type Binaries struct {
	Leasenode, Chaosnode string
}

// Build compiles both binaries into dir. The go command must be able to resolve this module from
// the working directory.
func Build(ctx context.Context, dir string) (Binaries, error) {
	b := Binaries{Leasenode: filepath.Join(dir, "leasenode"), Chaosnode: filepath.Join(dir, "chaosnode")}
	for _, build := range []struct{ binary, pkg string }{
		{b.Leasenode, module + "/cmd/leasenode"},
		{b.Chaosnode, module + "/jepsen-like/chaosnode"},
	} {
		if out, err := exec.CommandContext(ctx, "go", "build", "-o", build.binary, build.pkg).CombinedOutput(); err != nil {
			return Binaries{}, fmt.Errorf("build %s: %w\n%s", build.pkg, err, out)
		}
	}
	return b, nil
}
