//go:build !unix

package local

import (
	"io/fs"
)

func isOwnDirectory(fs.DirEntry) bool { return false }
