package access_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/server/access"
)

// As the owner "o", worker may hold only a/b/*, a/* and c. Each round adds the forbidden keys in denied to six
// permitted ones, and Outside must find the first two of them.
func TestKeySetSkipsPermittedPrefixes(t *testing.T) {
	policy, err := access.Parse([]byte(`
rules:
  - {identities: [worker], permissions: [hold], keys: ["a/b/*", "a/*", c]}
  - {identities: [worker], permissions: [hold], keys: [d], owner: other}
  - {identities: [worker], permissions: [read], keys: [e]}
  - {identities: [other], permissions: [hold], keys: [f]}`))
	require.NoError(t, err)
	for _, denied := range []string{"", "a", "a0", "c!", "d", "e", "f", "a d e"} {
		keys := strings.Fields("a/b/1 a/b/2 a/c a/d a/\U0010FFFF c " + denied)
		seeks := 0
		slices.Sort(keys)
		got, err := policy.Holdable("worker", "o").Outside(2, func(from string) (string, bool, error) {
			seeks++
			if i, _ := slices.BinarySearch(keys, from); i < len(keys) {
				return keys[i], true, nil
			}
			return "", false, nil
		})
		require.NoError(t, err)
		want := strings.Fields(denied)
		require.ElementsMatch(t, want[:min(2, len(want))], got, "keys %q", keys)
		require.LessOrEqual(t, seeks, 4+len(got)) // one for each of the three patterns, the end, and each result
	}
}
