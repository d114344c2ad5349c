package repo_test

import (
	"go/ast"
	"go/constant"
	"go/parser"
	"go/token"
	"path"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// units are those of documents, and those of package time.
var units = map[string]string{
	"": "1", "ms": "1000000", "s": "1000000000", "min": "60000000000", "h": "3600000000000",
	"Millisecond": "1000000", "Second": "1000000000", "Minute": "60000000000", "Hour": "3600000000000",
	"KiB": "1024", "MiB": "1048576",
}

func number(text string) constant.Value { return constant.MakeFromLiteral(text, token.INT, 0) }

// value returns the value of the expression of a constant, or nil if that is not a simple one.
func value(e ast.Expr) constant.Value {
	switch e := e.(type) {
	case *ast.BasicLit:
		return constant.MakeFromLiteral(e.Value, e.Kind, 0)
	case *ast.SelectorExpr:
		return number(units[e.Sel.Name])
	case *ast.BinaryExpr:
		x, y := value(e.X), value(e.Y)
		if x == nil || y == nil {
			return nil
		}
		if e.Op == token.SHL {
			by, _ := constant.Uint64Val(y)
			return constant.Shift(x, e.Op, uint(by))
		}
		return constant.BinaryOp(x, e.Op, y)
	}
	return nil
}

// constantIn returns the value of a constant in a file of ours, or nil.
func constantIn(t *testing.T, file, name string) (found constant.Value) {
	t.Helper()
	parsed, err := parser.ParseFile(token.NewFileSet(), filepath.Join(root, file), nil, parser.SkipObjectResolution)
	if err != nil {
		t.Fatal(err)
	}
	ast.Inspect(parsed, func(n ast.Node) bool {
		if spec, ok := n.(*ast.ValueSpec); ok && len(spec.Values) == 1 && spec.Names[0].Name == name {
			found = value(spec.Values[0])
		}
		return true
	})
	return found
}

// TestNumbersOfDocumentsAreThoseOfTheCode holds the rows of tables that end in a number and a link to
// its constant: | a poll | 10 s | [`MaxPoll`](../lease/wait.go) |.
func TestNumbersOfDocumentsAreThoseOfTheCode(t *testing.T) {
	row := regexp.MustCompile("(?m)\\| ([\\d,]+) ?(\\w*) \\| \\[`(\\w+)`\\]\\((\\S+\\.go)\\) \\|$")
	seen := 0
	for document, text := range documents(t) {
		for _, found := range row.FindAllStringSubmatch(text, -1) {
			seen++
			name, file := found[3], path.Join(path.Dir(document), found[4])
			told := constant.BinaryOp(number(strings.ReplaceAll(found[1], ",", "")), token.MUL, number(units[found[2]]))
			if is := constantIn(t, file, name); is == nil || !constant.Compare(is, token.EQL, told) {
				t.Errorf("%s: %s of %s is not %s %s, but %v", document, name, file, found[1], found[2], is)
			}
		}
	}
	if seen < 20 {
		t.Errorf("only %d numbers found: the search is wrong", seen)
	}
}
