package repo_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/testsize"
)

// .ci/lint must report each kind of mistake in a new file, and none in a correct or exempt one. The test runs it in a
// repository of its own.
func TestLintChecksEveryLanguage(t *testing.T) {
	testsize.Full(t, "runs five other programs")
	cache, err := os.UserCacheDir()
	require.NoError(t, err)
	if _, err := os.Stat(filepath.Join(cache, "leasenode/tools-format/bin/biome")); err != nil {
		t.Skip("needs the tools of .ci/install")
	}
	dir := t.TempDir()
	write := func(name, text string) {
		path := filepath.Join(dir, name)
		require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o755))
		require.NoError(t, os.WriteFile(path, []byte(text), 0o644))
		if strings.HasPrefix(text, "#!") {
			require.NoError(t, os.Chmod(path, 0o755))
		}
	}
	for _, name := range []string{
		".ci/lint", ".gitignore", "clients/python/tests/find-python",
		"clients/typescript/package.json", "clients/typescript/package-lock.json",
	} {
		write(name, read(t, name))
	}
	require.NoError(t, exec.CommandContext(t.Context(), "git", "init", "--quiet", dir).Run())
	lint := func(exempt string) (string, error) {
		write(".ci/unlinted", "clients/python/tests/find-python\n"+exempt)
		out, err := exec.CommandContext(t.Context(), filepath.Join(dir, ".ci/lint")).CombinedOutput()
		return string(out), err
	}

	const untyped = "def double(n):\n    return 2 * n\n"
	write("tests/untyped.py", untyped)
	write("tools/old.sh", "cd $1\n")
	write("tools/new", "#!/bin/sh\n. tools/old.sh\n. \"$(dirname \"$0\")/old.sh\"\n")
	write("page.js", "document.title = window.name;\n")
	exempt := "tools/old.sh\n"
	for name, mistake := range map[string]struct{ text, report string }{
		"tests/unused.py": {"import os\n", "F401"},
		"untyped.py":      {untyped, "no-untyped-def"},
		"a.test.js":       {"debugger;\n", "noDebugger"},
		"misspelled.js":   {"documnet.close();\n", "noUndeclaredVariables"},
		"a.bash":          {"rm $1\n", "SC2086"},
		".hook":           {"#!/bin/sh\nrm $1\n", "SC2086"},
		"mistyped.ts":     {"export const n: number = 'one';\n", "TS2322"},
		"a script":        {"#!/bin/sh\nrm $1\n", "SC2086"},
	} {
		write(name, mistake.text)
		out, err := lint(exempt)
		assert.Error(t, err, name)
		assert.Contains(t, out, mistake.report, name)
		exempt += name + "\n"
	}
	out, err := lint(exempt)
	assert.NoError(t, err, out)

	out, err = lint(exempt + "deleted.py\n")
	assert.Error(t, err)
	assert.Contains(t, out, "deleted.py does not exist")
}
