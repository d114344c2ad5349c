//go:build !linux

package local

import "os"

func freeBlocks(*os.File) {}
