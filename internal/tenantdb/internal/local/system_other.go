//go:build !unix

package local

import (
	"io/fs"
	"math"
)

func isOwnDirectory(fs.DirEntry) bool { return false }

// MaxDescriptors returns how many files the process may have open.
func MaxDescriptors() int { return math.MaxInt32 }
