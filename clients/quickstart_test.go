//go:build unix

package clients_test

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/proctest"
	"github.com/leasenode/leasenode/internal/test/testsize"
)

// quickStarts returns the code blocks of a page that start with prefix.
func quickStarts(t *testing.T, page, prefix string) (blocks [][]byte) {
	t.Helper()
	text, err := os.ReadFile(page)
	require.NoError(t, err)
	for _, match := range regexp.MustCompile("(?s)```\\w+\n("+prefix+".*?)```").FindAllSubmatch(text, -1) {
		blocks = append(blocks, match[1])
	}
	if len(blocks) == 0 {
		t.Fatalf("%s has no program", page)
	}
	return blocks
}

func TestGoQuickStart(t *testing.T) {
	testsize.Full(t, "builds another module")
	t.Parallel()
	project := t.TempDir()
	cluster := scenarioCluster(t, 1)
	root, err := filepath.Abs("..")
	require.NoError(t, err)
	sums, err := os.ReadFile("../go.sum") // so that the module cache is enough
	require.NoError(t, err)
	const module = "github.com/leasenode/leasenode"
	for name, content := range map[string][]byte{
		"go.mod":  fmt.Appendf(nil, "module quickstart\ngo 1.27.0\nrequire %s v0.0.0\nreplace %[1]s => %q\n", module, root),
		"go.sum":  sums,
		"main.go": quickStarts(t, "../docs/guides/go-client.md", "package main")[0],
	} {
		require.NoError(t, os.WriteFile(filepath.Join(project, name), content, 0o600))
	}
	cmd := exec.CommandContext(t.Context(), "go", "run", "-mod=mod", ".")
	cmd.Env = append(os.Environ(), "GOWORK=off", "LEASENODE_ENDPOINTS="+cluster.Nodes[0].APIAddr)
	require.Equal(t, "first at epoch 1\nsecond at epoch 1\n", outputIn(t, project, cmd), "output")
}

func TestTypeScriptQuickStart(t *testing.T) {
	testsize.Full(t, "packs and installs the package")
	t.Parallel()
	proctest.RequireTypeScript(t, "typescript")
	project := t.TempDir()
	npm := func(dir string, args ...string) string {
		args = append(args, "--offline", "--silent", "--no-audit", "--ignore-scripts", "--cache", t.TempDir())
		return strings.TrimSpace(outputIn(t, dir, command(t, "npm", []string{"--version"}, args...)))
	}
	tarball := npm("typescript", "pack", "--pack-destination", project)
	npm(project, "install", "--prefix", project, "./"+tarball)
	cluster := scenarioCluster(t, 1)
	var output strings.Builder
	for _, program := range quickStarts(t, "typescript/README.md", "import") {
		require.NoError(t, os.WriteFile(filepath.Join(project, "main.mjs"), program, 0o600))
		cmd := nodeCommand(t, "main.mjs")
		cmd.Env = append(cmd.Environ(), "LEASENODE_ENDPOINTS="+cluster.Nodes[0].APIAddr)
		output.WriteString(outputIn(t, project, cmd))
	}
	got := regexp.MustCompile(`\d+ ms`).ReplaceAllString(output.String(), "N ms")
	require.Equal(t, "first at epoch 1\nsecond at epoch 1\nepoch 1, for another N ms\n", got, "output")
}
