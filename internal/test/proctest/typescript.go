package proctest

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"
)

// RequireTypeScript skips the test unless a supported Node.js is installed and the TypeScript client in
// dir was built from its current sources. Tests do not build it, because that needs the npm registry
// and would replace files that other packages' tests are using.
func RequireTypeScript(t testing.TB, dir string) {
	t.Helper()
	probe := exec.CommandContext(t.Context(), "node", "--eval", "process.exit(parseInt(process.versions.node) < 26 ? 1 : 0)")
	if err := probe.Run(); err != nil {
		t.Skipf("needs Node.js 26 or later: %v", err)
	}

	sources, err := filepath.Glob(filepath.Join(dir, "src", "*.ts"))
	if err != nil || len(sources) == 0 {
		t.Fatalf("no TypeScript sources in %s: %v", dir, err)
	}

	built, err := os.Stat(filepath.Join(dir, "dist", "index.js"))
	if err != nil {
		t.Skipf(`run "make typescript" first: %v`, err)
	}

	for _, path := range sources {
		source, err := os.Stat(path)
		if err != nil {
			t.Fatal(err)
		}
		if source.ModTime().After(built.ModTime()) {
			t.Skipf(`run "make typescript" again: %s has changed`, path)
		}
	}
}
