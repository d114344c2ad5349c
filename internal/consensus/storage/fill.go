package storage

import (
	"crypto/rand"
	"io"
	"os"
)

// fill writes random bytes, which no file system can compress.
func fill(f *os.File, size int64) error {
	if _, err := io.CopyN(f, rand.Reader, size); err != nil {
		return err
	}
	return f.Sync()
}
