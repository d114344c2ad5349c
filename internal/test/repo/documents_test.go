package repo_test

import (
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// documents returns the Markdown files that are committed, by path from the root.
func documents(t *testing.T) map[string]string {
	t.Helper()
	return committedFiles(t, "*.md")
}

// committedFiles returns the contents of the files that match a pattern, by path from the root.
func committedFiles(t *testing.T, pattern string) map[string]string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), "git", "ls-files", pattern)
	cmd.Dir = root
	out, err := cmd.Output()
	if err != nil {
		t.Skipf("not a git work tree: %v", err)
	}
	texts := map[string]string{}
	for path := range strings.Lines(string(out)) {
		path = strings.TrimSpace(path)
		text, err := os.ReadFile(filepath.Join(root, path))
		require.NoError(t, err)
		texts[path] = string(text)
	}
	return texts
}

// withoutCode removes fenced code blocks.
func withoutCode(text string) string {
	return regexp.MustCompile("(?ms)^```.*?^```$").ReplaceAllString(text, "")
}

// anchors returns the anchors of a document's headings.
func anchors(text string) map[string]bool {
	found := map[string]bool{}
	punctuation := regexp.MustCompile(`[^\p{L}\p{N} _-]`)
	for _, heading := range regexp.MustCompile(`(?m)^#+ (.*)$`).FindAllStringSubmatch(withoutCode(text), -1) {
		name := punctuation.ReplaceAllString(strings.ToLower(heading[1]), "")
		found[strings.ReplaceAll(name, " ", "-")] = true
	}
	return found
}

// Links within the repository must point to existing files and headings. A registry shows a package's page without
// the repository, so its links must be absolute, and name the version's tag.
func TestDocsLinksResolve(t *testing.T) {
	const files = "https://github.com/leasenode/leasenode/blob/"
	tagged := files + "v" + newestVersion(t) + "/"
	inRegistry := map[string]bool{"clients/python/README.md": true, "clients/typescript/README.md": true}
	texts := documents(t)
	headings := map[string]map[string]bool{}
	for path, text := range texts {
		headings[path] = anchors(text)
	}
	link := regexp.MustCompile(`\]\(([^)\s]+)\)`)
	for path, text := range texts {
		for _, found := range link.FindAllStringSubmatch(withoutCode(text), -1) {
			to, anchor, _ := strings.Cut(found[1], "#")
			var target string
			switch {
			case to == "":
				target = path
			case strings.HasPrefix(to, tagged):
				target = strings.TrimPrefix(to, tagged)
			case strings.Contains(to, "://") && !strings.HasPrefix(to, files):
				continue
			case inRegistry[path]:
				t.Errorf("%s links to %s, want a link that begins with %s", path, found[1], tagged)
				continue
			default:
				target = filepath.ToSlash(filepath.Join(filepath.Dir(path), to))
			}
			if _, err := os.Stat(filepath.Join(root, target)); err != nil {
				t.Errorf("%s links to %s, which does not exist", path, found[1])
				continue
			}
			if anchor != "" && !headings[target][anchor] {
				t.Errorf("%s links to %s, which has no such heading", path, found[1])
			}
		}
	}
}

// The changelog is exempt, because it may name removed files and tests.
func TestDocsNameExistingFilesAndTests(t *testing.T) {
	tests := testNames(t)
	file := regexp.MustCompile("`([a-z][\\w-]*(?:/[\\w.-]+)+\\.go)`")
	test := regexp.MustCompile("`(Test[A-Z]\\w*)[`/]")
	for path, text := range documents(t) {
		if path == "CHANGELOG.md" {
			continue
		}
		for _, found := range file.FindAllStringSubmatch(text, -1) {
			if _, err := os.Stat(filepath.Join(root, found[1])); err != nil {
				t.Errorf("%s names the file %s, which does not exist", path, found[1])
			}
		}
		for _, found := range test.FindAllStringSubmatch(text, -1) {
			if !tests[found[1]] {
				t.Errorf("%s names the test %s, which does not exist", path, found[1])
			}
		}
	}
}

// testNames returns the names of all tests.
func testNames(t *testing.T) map[string]bool {
	t.Helper()
	names := map[string]bool{}
	declared := regexp.MustCompile(`^func (Test[A-Z]\w*)\(`)
	err := filepath.WalkDir(root, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() || !strings.HasSuffix(path, "_test.go") {
			return err
		}
		text, err := os.ReadFile(path)
		for line := range strings.Lines(string(text)) {
			if found := declared.FindStringSubmatch(line); found != nil {
				names[found[1]] = true
			}
		}
		return err
	})
	require.NoError(t, err)
	return names
}

// A wrapped or joined table row renders incorrectly, so each line must have one cell per column.
func TestDocsTablesAreWellFormed(t *testing.T) {
	separator := regexp.MustCompile(`^\|( *:?-+:? *\|)+$`) // the line below the header, such as | --- | --: |
	unescapedBar := regexp.MustCompile(`(?:^|[^\\])\|`)
	countCells := func(row string) int { return len(unescapedBar.FindAllString(row, -1)) - 1 }
	for path, text := range documents(t) {
		columns := 0 // outside a table
		previous := ""
		for line := range strings.Lines(withoutCode(text)) {
			line = strings.TrimSpace(line)
			switch {
			case line == "":
				columns = 0
			case separator.MatchString(line):
				columns = strings.Count(line, "|") - 1
				if got := countCells(previous); got != columns {
					t.Errorf("%s: header has %d cells, want %d: %s", path, got, columns, previous)
				}
			case columns > 0:
				enclosed := strings.HasPrefix(line, "|") && strings.HasSuffix(line, "|")
				cells := countCells(strings.ReplaceAll(line, "||", "| |")) // so that both bars of an empty cell match
				if !enclosed || cells != columns {
					t.Errorf("%s: want a row of %d cells: %.80s", path, columns, line)
				}
			}
			previous = line
		}
	}
}
