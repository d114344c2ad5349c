package mutants

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
)

// Selector is the environment variable that selects the active mutant in a combined binary.
const Selector = "MUTANT"

// Combine writes one overlay for many mutants, so that they are compiled only once. At the start of
// each edited function, it inserts a branch that runs the edited body if [Selector] names the
// mutant:
//
//	func f() int {
//		if activeMutant == "name" { return func() int { /* the edited body */ }() }
//		/* the original body */
//	}
//
// It also returns the names of the mutants that it left out because they edit more than function
// bodies. Those need [Mutant.Overlay].
func Combine(mutants []Mutant, root, dir string) (overlay string, separate []string, err error) {
	branches := map[function]string{} // the if statements to insert, of all mutants
	for _, m := range mutants {
		own, err := m.branches(root)
		if err != nil {
			return "", nil, fmt.Errorf("%s: %w", m.Name, err)
		}
		if len(own) == 0 {
			separate = append(separate, m.Name)
		}
		for f, branch := range own {
			branches[f] += branch
		}
	}

	files, err := insertBranches(branches, root)
	if err != nil {
		return "", nil, err
	}
	overlay, err = writeOverlay(files, root, dir)
	return overlay, separate, err
}

// insertBranches returns the new text of each file that has a function with branches. It adds a
// file that declares activeMutant to each of their packages.
func insertBranches(branches map[function]string, root string) (map[string]string, error) {
	// Work from the end of each file, so that an insertion does not move the remaining offsets.
	lastFirst := slices.SortedFunc(maps.Keys(branches), func(a, b function) int { return b.offset - a.offset })

	files := map[string]string{}
	for _, f := range lastFirst {
		text := files[f.file]
		if text == "" { // the first insertion into this file
			raw, err := os.ReadFile(filepath.Join(root, f.file))
			if err != nil {
				return nil, err
			}
			text = string(raw)
		}
		files[f.file] = text[:f.offset] + branches[f] + text[f.offset:]

		declaration := fmt.Sprintf("package %s\nimport \"os\"\nvar activeMutant = os.Getenv(%q)\n", f.pkg, Selector)
		files[path.Join(path.Dir(f.file), "active_mutant.go")] = declaration
	}
	return files, nil
}

// function locates the start of a function's statements.
type function struct {
	pkg, file string
	offset    int // in bytes, just after the opening brace
}

// branches returns the statement to insert into each function that m edits, or nil if m also edits
// something else.
func (m Mutant) branches(root string) (map[function]string, error) {
	files, err := m.apply(root)
	if err != nil {
		return nil, err
	}

	branches := map[function]string{}
	for file, text := range files {
		if path.Ext(file) != ".go" { // an embedded file
			return nil, nil
		}
		raw, err := os.ReadFile(filepath.Join(root, file))
		if err != nil {
			return nil, err
		}

		original, rest, err := splitBodies(file, string(raw))
		if err != nil {
			return nil, err
		}

		edited, editedRest, err := splitBodies(file, text)
		if err != nil {
			return nil, err
		}
		if rest != editedRest {
			return nil, nil // m edits something outside the function bodies
		}

		// Both versions have the same functions in the same order, so compare them pairwise.
		for i, b := range edited {
			if b.call != original[i].call {
				branches[original[i].function] = fmt.Sprintf("if activeMutant == %q { %s };", m.Name, b.call)
			}
		}
	}
	return branches, nil
}

// body is a function's body, rewritten so that it can be inserted into a branch. For "func f(x int) int { … }",
// call is "return func() int { … }()". The closure keeps the labels and named results of the inserted copy from
// clashing with those of the original.
type body struct {
	function
	call string
}

// splitBodies returns the function bodies of a Go file, and the text around them.
func splitBodies(file, text string) ([]body, string, error) {
	parsed, err := parser.ParseFile(token.NewFileSet(), file, text, parser.SkipObjectResolution)
	if err != nil {
		return nil, "", err
	}

	between := func(from, to token.Pos) string { return text[from-parsed.FileStart : to-parsed.FileStart] }
	var bodies []body
	var rest strings.Builder
	previousEnd := parsed.FileStart
	for _, decl := range parsed.Decls {
		f, ok := decl.(*ast.FuncDecl)
		if !ok || f.Body == nil {
			continue
		}
		format := "return func()%s()"
		if f.Type.Results == nil {
			format = "func()%s(); return"
		}
		start := function{pkg: parsed.Name.Name, file: file, offset: int(f.Body.Lbrace-parsed.FileStart) + 1}
		resultsAndBody := between(f.Type.Params.End(), f.End())
		bodies = append(bodies, body{function: start, call: fmt.Sprintf(format, resultsAndBody)})
		rest.WriteString(between(previousEnd, f.Body.Lbrace))
		previousEnd = f.End()
	}
	return bodies, rest.String() + between(previousEnd, parsed.FileEnd), nil
}
