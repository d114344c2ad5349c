package raftcompat_test

import (
	"io/fs"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// Each workaround for a problem of the Raft library has an ID, which consists of RW and two digits. The code cites that
// ID, and docs/internals/raft-workarounds.md has a section whose heading starts with it. Each section must link exactly
// the files that cite its ID, and name at least one test, which must exist.
func TestWorkaroundsAreDocumented(t *testing.T) {
	repo := os.DirFS("../../..")
	page, err := fs.ReadFile(repo, "docs/internals/raft-workarounds.md")
	require.NoError(t, err)
	cited, tests := scanSources(t, repo)
	link := regexp.MustCompile(`\(\.\./\.\./(\S+\.go)\)`)
	testName := regexp.MustCompile(`\bTest[A-Z]\w*`)
	for _, section := range strings.Split(string(page), "\n### ")[1:] {
		id, _, _ := strings.Cut(section, ":")
		var linked []string
		for _, m := range link.FindAllStringSubmatch(section, -1) {
			linked = append(linked, m[1])
		}
		slices.Sort(linked)
		slices.Sort(cited[id])
		if files := slices.Compact(cited[id]); len(files) == 0 || !slices.Equal(files, linked) {
			t.Errorf("%s is cited in %v, but the page links %v", id, files, linked)
		}
		delete(cited, id) // the IDs that remain at the end have no section
		names := testName.FindAllString(section, -1)
		if len(names) == 0 {
			t.Errorf("%s has no test", id)
		}
		for _, name := range names {
			if !tests[name] {
				t.Errorf("%s names %s, which does not exist", id, name)
			}
		}
	}
	for id, files := range cited {
		t.Errorf("%s is cited in %v, but missing from the page", id, files)
	}
}

// scanSources returns the non-test files that cite each ID, and the names of all tests.
func scanSources(t *testing.T, repo fs.FS) (cited map[string][]string, tests map[string]bool) {
	cited, tests = map[string][]string{}, map[string]bool{}
	citation := regexp.MustCompile(`RW\d\d\b`)
	declaration := regexp.MustCompile(`func (Test\w+)\(`)
	visit := func(path string, _ fs.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(path, ".go") {
			return err
		}
		text, err := fs.ReadFile(repo, path)
		if strings.HasSuffix(path, "_test.go") {
			for _, m := range declaration.FindAllStringSubmatch(string(text), -1) {
				tests[m[1]] = true
			}
			return err
		}
		for _, id := range citation.FindAllString(string(text), -1) {
			cited[id] = append(cited[id], path)
		}
		return err
	}
	for _, dir := range []string{"fsm", "internal", "jepsen-like", "raftnet"} {
		require.NoError(t, fs.WalkDir(repo, dir, visit))
	}
	return cited, tests
}
