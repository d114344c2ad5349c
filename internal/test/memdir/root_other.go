//go:build !linux

package memdir

func inMemory() (root string, ok bool) { return "", false }
