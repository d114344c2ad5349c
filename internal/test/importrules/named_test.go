package importrules_test

import (
	"os/exec"
	"slices"
	"strings"
	"testing"
)

// The program stands on the packages that the documents name.
func TestTheProgramHasTheNamedPackages(t *testing.T) {
	cmd := exec.CommandContext(t.Context(), "go", "list", "-deps", "./cmd/leasenode")
	cmd.Dir = "../../.."
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("go list: %v", err)
	}
	linked := strings.Fields(string(out))
	for _, named := range []string{
		"github.com/hashicorp/raft",
		"github.com/hashicorp/raft-boltdb/v2",
		"go.etcd.io/bbolt",
		"google.golang.org/grpc",
		"github.com/hashicorp/go-hclog",
	} {
		if !slices.Contains(linked, named) {
			t.Errorf("cmd/leasenode does not link %s", named)
		}
	}
}
