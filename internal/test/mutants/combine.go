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

// Combine writes one overlay for many mutants, so that they are compiled once: each edited function
// begins with a branch to its edited copy, which [Selector] enables. It also returns the names of the
// mutants that it left out because they edit more than function bodies. Those need [Mutant.Overlay].
func Combine(mutants []Mutant, root, dir string) (overlay string, separate []string, err error) {
	branches := map[function]string{}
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
	files := map[string]string{}
	// From the end of each file, so that an insertion does not move the remaining offsets.
	for _, f := range slices.SortedFunc(maps.Keys(branches), func(a, b function) int { return b.offset - a.offset }) {
		if files[f.file] == "" {
			raw, err := os.ReadFile(filepath.Join(root, f.file))
			if err != nil {
				return "", nil, err
			}
			files[f.file] = string(raw)
		}
		files[f.file] = files[f.file][:f.offset] + branches[f] + files[f.file][f.offset:]
		files[path.Join(path.Dir(f.file), "active_mutant.go")] = fmt.Sprintf("package %s\nimport \"os\"\nvar activeMutant = os.Getenv(%q)\n", f.pkg, Selector)
	}
	overlay, err = writeOverlay(files, root, dir)
	return overlay, separate, err
}

// function locates the start of a function's statements.
type function struct {
	pkg, file string
	offset    int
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
		raw, err := os.ReadFile(filepath.Join(root, file))
		if err != nil {
			return nil, err
		}
		original, rest, err := splitBodies(file, string(raw))
		if err != nil {
			return nil, err
		}
		edited, editedRest, err := splitBodies(file, text)
		if err != nil || rest != editedRest {
			return nil, err
		}
		for i, b := range edited {
			if b.call != original[i].call {
				branches[original[i].function] = fmt.Sprintf("if activeMutant == %q { %s };", m.Name, b.call)
			}
		}
	}
	return branches, nil
}

// body is a function's body as statements that run it in a closure and return. The closure gives
// labels and named results their own scope.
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
	last := parsed.FileStart
	for _, decl := range parsed.Decls {
		f, ok := decl.(*ast.FuncDecl)
		if !ok || f.Body == nil {
			continue
		}
		format := "return func()%s()"
		if f.Type.Results == nil {
			format = "func()%s(); return"
		}
		start := function{parsed.Name.Name, file, int(f.Body.Lbrace-parsed.FileStart) + 1}
		bodies = append(bodies, body{start, fmt.Sprintf(format, between(f.Type.Params.End(), f.End()))})
		rest.WriteString(between(last, f.Body.Lbrace))
		last = f.End()
	}
	return bodies, rest.String() + between(last, parsed.FileEnd), nil
}
