package sqlitetest_test

import (
	"bytes"
	"cmp"
	"encoding/json"
	"go/ast"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/mutants"
)

// The low thresholds, and every control with them, must still match the source, and compile. A build of each would
// take a minute, so this only type-checks the edited packages.
func TestControlsCompile(t *testing.T) {
	c := newTypeChecker(t)
	assert.Empty(t, c.check(t, mutants.Mutant{Name: "low-thresholds"}))
	for _, control := range controls() {
		assert.Empty(t, c.check(t, control.Mutant), control.Name)
	}

	stale := c.check(t, mutants.Mutant{Name: "stale", Edits: []mutants.Edit{{
		File: tenantdb + "internal/catalog/catalog.go", Old: "Head() Version {", New: "Head() Version { _ = c.Files[0].Removed;",
	}}})
	require.Len(t, stale, 1, "an edit that matches, but uses a field that does not exist")
	assert.ErrorContains(t, stale[0], "Removed undefined")
}

// listedPackage is a part of the output of "go list".
type listedPackage struct {
	ImportPath, Dir, Export string
	GoFiles                 []string
}

// typeChecker takes the types of imports from the unedited build of leasenode, which is usually in Go's cache. So it
// would not notice if an edit changed what a package exports.
type typeChecker struct {
	packages map[string]listedPackage // by import path
	files    *token.FileSet
	imports  types.Importer
}

func newTypeChecker(t *testing.T) typeChecker {
	cmd := exec.CommandContext(t.Context(), "go", "list", "-deps", "-export", "-json=ImportPath,Dir,Export,GoFiles", "./cmd/leasenode")
	cmd.Dir, cmd.Stderr = root, t.Output()
	output, err := cmd.Output()
	require.NoError(t, err)
	c := typeChecker{packages: map[string]listedPackage{}, files: token.NewFileSet()}
	for listing := json.NewDecoder(bytes.NewReader(output)); listing.More(); {
		var p listedPackage
		require.NoError(t, listing.Decode(&p))
		c.packages[p.ImportPath] = p
	}
	c.imports = importer.ForCompiler(c.files, "gc", func(path string) (io.ReadCloser, error) {
		return os.Open(c.packages[path].Export)
	})
	return c
}

// check returns the type errors in the packages that the overlay of m edits.
func (c typeChecker) check(t *testing.T, m mutants.Mutant) (errs []error) {
	text, err := os.ReadFile(overlay(t, m))
	require.NoError(t, err)
	var edited struct{ Replace map[string]string }
	require.NoError(t, json.Unmarshal(text, &edited))

	checked := 0
	for _, p := range c.packages {
		replacement := func(name string) string { return edited.Replace[filepath.Join(p.Dir, name)] }
		if !slices.ContainsFunc(p.GoFiles, func(name string) bool { return replacement(name) != "" }) {
			continue
		}
		var files []*ast.File
		for _, name := range p.GoFiles {
			path := cmp.Or(replacement(name), filepath.Join(p.Dir, name))
			file, err := parser.ParseFile(c.files, path, nil, parser.SkipObjectResolution)
			require.NoError(t, err)
			files = append(files, file)
			if replacement(name) != "" {
				checked++
			}
		}
		config := types.Config{Importer: c.imports, Error: func(err error) { errs = append(errs, err) }}
		_, _ = config.Check(p.ImportPath, c.files, files, nil) // errs has all errors
	}
	require.Equal(t, len(edited.Replace), checked, "edited files that are part of leasenode")
	return errs
}
