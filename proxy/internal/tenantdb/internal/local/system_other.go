//go:build !unix

package local

import (
	"io/fs"
)

// isOwnDirectory trusts no directory, because these systems have no Unix owner to check.
func isOwnDirectory(fs.DirEntry) bool { return false }
