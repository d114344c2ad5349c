//go:build !unix

package local

import (
	"io/fs"
	"os"
)

// isOwnDirectory trusts no directory, because these systems have no Unix owner to check.
func isOwnDirectory(fs.DirEntry) bool { return false }

func isOwnFile(string) bool { return false }

func isLocked(*os.File, int64) bool { return false }
