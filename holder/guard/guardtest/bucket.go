package guardtest

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"io/fs"
	"sync"

	"github.com/leasenode/leasenode/holder/guard/objectguard"
)

// Bucket is an in-memory [objectguard.Bucket]. As in S3, an object's version is a hash of its body.
type Bucket struct {
	mu      sync.Mutex
	objects map[string][]byte
}

var _ objectguard.Bucket = (*Bucket)(nil)

// NewBucket returns an empty bucket.
func NewBucket() *Bucket { return &Bucket{objects: map[string][]byte{}} }

// Get returns the named object.
func (b *Bucket) Get(_ context.Context, name string) (objectguard.Object, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	body, ok := b.objects[name]
	if !ok {
		return objectguard.Object{}, fmt.Errorf("%q: %w", name, fs.ErrNotExist)
	}
	return objectguard.Object{Body: bytes.Clone(body), Version: versionOf(body)}, nil
}

// Put writes the named object if its version is still object.Version.
func (b *Bucket) Put(_ context.Context, name string, object objectguard.Object) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	version := ""
	if body, ok := b.objects[name]; ok {
		version = versionOf(body)
	}
	if version != object.Version {
		return fmt.Errorf("%q: %w", name, objectguard.ErrChanged)
	}
	b.objects[name] = bytes.Clone(object.Body)
	return nil
}

func versionOf(body []byte) string {
	hash := sha256.Sum256(body)
	return hex.EncodeToString(hash[:])
}
