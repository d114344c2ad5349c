package mutants_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/mutants"
)

// Combine compiles several mutants (deliberate bugs) into one program, and an environment variable selects one of them.
// The program below prints 111 without a mutant. The mutant "constant" edits code outside a function, so Combine must
// leave it out entirely, and selecting it changes nothing.
func TestCombineActivatesOnlySelectedMutant(t *testing.T) {
	const source = `package main
const base = 10
func sum() (n int) { defer func() { n += 100 }(); return base + 1 }
func main() { print(sum()) }
`
	root, err := filepath.EvalSymlinks(t.TempDir())
	require.NoError(t, err)
	for name, text := range map[string]string{"go.mod": "module example\n", "main.go": source} {
		require.NoError(t, os.WriteFile(filepath.Join(root, name), []byte(text), 0o600))
	}
	edit := func(from, to string) mutants.Edit { return mutants.Edit{File: "main.go", Old: from, New: to} }
	overlay, separate, err := mutants.Combine([]mutants.Mutant{
		{Name: "one", Edits: []mutants.Edit{edit("base + 1", "base + 2")}},
		{Name: "two", Edits: []mutants.Edit{edit("+= 100", "+= 200"), edit("print(", "print(-")}},
		{Name: "constant", Edits: []mutants.Edit{edit("base = 10", "base = 20"), edit("print(", "print(-")}},
	}, root, t.TempDir())
	if err != nil || !slices.Equal(separate, []string{"constant"}) {
		t.Fatalf("Combine() separated %q, %v, want only constant", separate, err)
	}
	for name, want := range map[string]string{
		"one":      "112",  // 10 + 2 + 100
		"two":      "-211", // -(10 + 1 + 200)
		"constant": "111",
	} {
		cmd := exec.CommandContext(t.Context(), "go", "run", "-overlay", overlay, ".")
		cmd.Dir = root
		cmd.Env = append(cmd.Environ(), mutants.Selector+"="+name)
		if got, err := cmd.CombinedOutput(); err != nil || string(got) != want {
			t.Errorf("%s: got %s, %v; want %s", name, got, err, want)
		}
	}
}
