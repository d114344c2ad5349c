package repo_test

import (
	"go/ast"
	"go/constant"
	"go/parser"
	"go/token"
	"math"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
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

// A figure is a measured number. A duration is in seconds.
type figure struct {
	text       string
	value      float64
	precision  float64 // the value of its last digit
	isDuration bool
}

func figuresIn(text string) (figures []figure) {
	for _, found := range regexp.MustCompile(`(\d[\d,]*(?:\.(\d+))?)( m?s\b)?`).FindAllStringSubmatch(text, -1) {
		digits, decimals, unit := found[1], found[2], found[3]
		value, _ := strconv.ParseFloat(strings.ReplaceAll(digits, ",", ""), 64)
		scale := 1.0
		if unit == " ms" {
			scale = 0.001
		}
		figures = append(figures, figure{found[0], value * scale, math.Pow10(-len(decimals)) * scale, unit != ""})
	}
	return figures
}

// Each bold text that begins with a figure must round one of a report, so that a new report reveals outdated pages.
func TestDocsFiguresMatchReports(t *testing.T) {
	var measured []figure
	for _, report := range committedFiles(t, "bench/*.md") {
		measured = append(measured, figuresIn(report)...)
	}
	for _, page := range []string{"README.md", "docs/internals/performance.md"} {
		bold := regexp.MustCompile(`\*\*\d[^*]*\*\*`).FindAllString(read(t, page), -1)
		require.NotEmpty(t, bold, "%s has no bold figure", page)
		for _, quoted := range figuresIn(strings.Join(bold, " ")) {
			isSource := func(m figure) bool {
				return m.isDuration == quoted.isDuration && math.Abs(m.value-quoted.value) <= quoted.precision*0.501
			}
			if !slices.ContainsFunc(measured, isSource) {
				t.Errorf("%s has the figure %s, which is in no report in bench/", page, quoted.text)
			}
		}
	}
}
