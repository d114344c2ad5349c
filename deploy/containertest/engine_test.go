package containertest_test

import (
	"os/exec"
	"strings"
	"sync"
	"testing"

	"github.com/leasenode/leasenode/internal/test/testsize"
)

const root = "../.."

// images builds the images once for all tests.
var images = sync.OnceValues(func() ([]byte, error) {
	cmd := exec.Command("make", "image", "demo-image")
	cmd.Dir = root
	return cmd.CombinedOutput()
})

// needEngine skips the test where there is no container engine, and builds the images.
func needEngine(t *testing.T) {
	t.Helper()
	testsize.Full(t, "starts containers")
	for _, args := range [][]string{{"info"}, {"compose", "version"}} {
		if out, err := exec.CommandContext(t.Context(), "docker", args...).CombinedOutput(); err != nil {
			t.Skipf("needs a container engine with Compose: docker %s: %v: %s", strings.Join(args, " "), err, lastLine(out))
		}
	}
	if out, err := images(); err != nil {
		t.Fatalf("build the images: %v\n%s", err, out)
	}
}

func lastLine(out []byte) string {
	text := strings.TrimSpace(string(out))
	return text[strings.LastIndex(text, "\n")+1:]
}

// docker runs a docker command in the repository root, and returns its output.
func docker(t *testing.T, args ...string) string {
	t.Helper()
	cmd := exec.Command("docker", args...)
	cmd.Dir = root
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("docker %s: %v\n%s", strings.Join(args, " "), err, out)
	}
	return strings.TrimSpace(string(out))
}
