package repo_test

import (
	"go/ast"
	"go/parser"
	"go/token"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// Readers overlook an effect in the header of an if or a switch, as in "if n++; n > limit".
func TestHeadersOnlyDeclareVariables(t *testing.T) {
	positions := token.NewFileSet()
	for path, text := range committedFiles(t, "*.go") {
		file, err := parser.ParseFile(positions, path, text, parser.ParseComments)
		require.NoError(t, err)
		if ast.IsGenerated(file) {
			continue
		}
		for node := range ast.Preorder(file) {
			if header := headerOf(node); header != nil && !isDeclaration(header) {
				t.Errorf("%s: move this statement out of the header", positions.Position(header.Pos()))
			}
		}
	}
}

// headerOf returns the statement before the condition of an if or a switch, or nil.
func headerOf(node ast.Node) ast.Stmt {
	switch node := node.(type) {
	case *ast.IfStmt:
		return node.Init
	case *ast.SwitchStmt:
		return node.Init
	default:
		return nil
	}
}

func isDeclaration(statement ast.Stmt) bool {
	assignment, ok := statement.(*ast.AssignStmt)
	return ok && assignment.Tok == token.DEFINE
}

// The cluster takes a repeated request ID for a retry, so two processes that could generate the same one could share a
// grant. Only crypto/rand has a function Text. This also covers the places that no test with randomtest reaches.
func TestRequestIDsAreRandom(t *testing.T) {
	assignment := regexp.MustCompile(`\bRequestI[Dd](?::| =) +(.*)`)
	randomOrCopied := regexp.MustCompile(`^(rand\.Text\(\)|[\w.]*[rR]equestI[Dd]\b)`)
	product := regexp.MustCompile(`(^|/)(holder|proxy|cmd/leasenode)/`)
	found := 0
	for path, text := range committedFiles(t, "*.go") {
		if !product.MatchString(path) || strings.HasSuffix(path, "_test.go") {
			continue
		}
		for _, match := range assignment.FindAllStringSubmatch(text, -1) {
			found++
			if !randomOrCopied.MatchString(match[1]) {
				t.Errorf("%s: %s: generate request IDs with rand.Text", path, match[0])
			}
		}
	}
	require.Positive(t, found)
}
