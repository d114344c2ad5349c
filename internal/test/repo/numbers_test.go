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

	"github.com/stretchr/testify/require"
)

// units maps the units of the docs and of package time to nanoseconds or bytes.
var units = map[string]string{
	"": "1", "ms": "1000000", "s": "1000000000", "min": "60000000000", "h": "3600000000000",
	"Millisecond": "1000000", "Second": "1000000000", "Minute": "60000000000", "Hour": "3600000000000",
	"KiB": "1024", "MiB": "1048576",
}

func number(text string) constant.Value { return constant.MakeFromLiteral(text, token.INT, 0) }

// evalConstant evaluates a constant expression. It returns nil for unsupported syntax.
func evalConstant(e ast.Expr) constant.Value {
	switch e := e.(type) {
	case *ast.BasicLit:
		return constant.MakeFromLiteral(e.Value, e.Kind, 0)
	case *ast.SelectorExpr:
		return number(units[e.Sel.Name])
	case *ast.BinaryExpr:
		x := evalConstant(e.X)
		y := evalConstant(e.Y)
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

// constantIn returns the value of a constant in file, or nil.
func constantIn(t *testing.T, file, name string) (found constant.Value) {
	t.Helper()
	parsed, err := parser.ParseFile(token.NewFileSet(), filepath.Join(root, file), nil, parser.SkipObjectResolution)
	require.NoError(t, err)
	ast.Inspect(parsed, func(n ast.Node) bool {
		if spec, ok := n.(*ast.ValueSpec); ok && len(spec.Values) == 1 && spec.Names[0].Name == name {
			found = evalConstant(spec.Values[0])
		}
		return true
	})
	return found
}

// Checks table rows that end in a number and a link to its constant, such as:
//
//	| a poll | 10 s | [`MaxPoll`](../lease/wait.go) |
func TestDocsNumbersMatchConstants(t *testing.T) {
	row := regexp.MustCompile("(?m)\\| ([\\d,]+) ?(\\w*) \\| \\[`(\\w+)`\\]\\((\\S+\\.go)\\) \\|$")
	seen := 0
	for document, text := range documents(t) {
		for _, found := range row.FindAllStringSubmatch(text, -1) {
			seen++
			digits, unit, name, link := found[1], found[2], found[3], found[4]
			file := path.Join(path.Dir(document), link)
			amount := number(strings.ReplaceAll(digits, ",", ""))
			documented := constant.BinaryOp(amount, token.MUL, number(units[unit]))
			actual := constantIn(t, file, name)
			if actual == nil || !constant.Compare(actual, token.EQL, documented) {
				t.Errorf("%s: %s of %s is not %s %s, but %v", document, name, file, digits, unit, actual)
			}
		}
	}
	if seen < 20 {
		t.Errorf("the pattern matched %d rows, want at least 20", seen)
	}
}
