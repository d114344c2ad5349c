package access_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/server/access"
)

// As the owner "o", worker may hold only a/b/*, a/* and c. Each round adds the forbidden keys in denied to six
// permitted ones. Outside must find the forbidden keys, up to its limit of 2, and skip all keys of a permitted pattern
// with a single seek. The cases are:
//
//	""       no forbidden key
//	a, a0    sort just before and just after a/*, because "0" follows "/"
//	c!       sorts just after c, which permits no longer key
//	d, e, f  have a rule, but for another owner, permission or identity
//	"a d e"  more keys than the limit
func TestKeySetSkipsPermittedPrefixes(t *testing.T) {
	policy, err := access.Parse([]byte(`
rules:
  - {identities: [worker], permissions: [hold], keys: ["a/b/*", "a/*", c]}
  - {identities: [worker], permissions: [hold], keys: [d], owner: other}
  - {identities: [worker], permissions: [read], keys: [e]}
  - {identities: [other], permissions: [hold], keys: [f]}`))
	require.NoError(t, err)
	for _, denied := range []string{"", "a", "a0", "c!", "d", "e", "f", "a d e"} {
		// U+10FFFF is the highest character, so skipping a/* must get past it too.
		keys := strings.Fields("a/b/1 a/b/2 a/c a/d a/\U0010FFFF c " + denied)
		seeks := 0
		slices.Sort(keys)
		// The callback is the seek: it returns the first key at or after from, and false if there is none.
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
