package dirowner

import (
	"io/fs"
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestRuleAllowsOnlyFilesThatTheOwnerCanUse(t *testing.T) {
	const service, operator, group = 1000, 1001, 2000
	private, shared := access{service, group, 0o700}, access{service, group, 0o770}
	for name, c := range map[string]struct {
		uid       int
		perm      fs.FileMode
		dir, file access
		want      bool
	}{
		"the owner":                 {service, 0o600, private, access{service, group, 0o600}, true},
		"a directory of root":       {service, 0o660, access{rootID, group, 0o770}, access{service, group, 0o640}, true},
		"root":                      {rootID, 0o600, private, access{rootID, rootID, 0o600}, false},
		"root in an open directory": {rootID, 0o600, access{service, group, 0o777}, access{rootID, rootID, 0o600}, false},
		"root mapped to the owner":  {rootID, 0o600, private, access{service, group, 0o600}, true},
		"a node on a group volume":  {operator, 0o600, shared, access{operator, group, 0o600}, true},
		"an open directory":         {operator, 0o660, access{service, group, 0o777}, access{operator, 1, 0o640}, true},
		"the group with umask 007":  {operator, 0o660, shared, access{operator, group, 0o660}, true},
		"the group with umask 022":  {operator, 0o660, shared, access{operator, group, 0o640}, false},
		"another group":             {operator, 0o660, shared, access{operator, operator, 0o660}, false},
	} {
		assert.Equal(t, c.want, mayWrite(c.uid, c.dir, c.perm) || ownerCanUse(c.dir, c.file), name)
	}
}
