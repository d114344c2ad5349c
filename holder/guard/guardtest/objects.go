package guardtest

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"io/fs"

	"github.com/leasenode/leasenode/holder/guard/objectguard"
)

// ForBucket returns a subject that tests an [objectguard.Bucket] by storing one guarded object per
// key. open is called once per simulated process.
func ForBucket(open func(context.Context) (objectguard.Bucket, error)) Subject {
	return Subject{Open: func(ctx context.Context) (Resource, error) {
		bucket, err := open(ctx)
		if err != nil {
			return nil, err
		}
		return objects{objectguard.New(bucket)}, nil
	}}
}

type objects struct{ guard *objectguard.Guard }

func (o objects) Write(ctx context.Context, w Write) error {
	_, err := o.guard.Update(ctx, objectName(w.Token.Key), w.Token, func([]byte) ([]byte, error) {
		w.BeforeWrite()
		return []byte(w.Value), nil
	})
	return err
}

func (o objects) Read(ctx context.Context, key string) (string, error) {
	body, _, err := o.guard.Read(ctx, objectName(key))
	if errors.Is(err, fs.ErrNotExist) {
		return "", nil
	}
	return string(body), err
}

func (objects) Close() error { return nil }

// objectName returns a name that is valid and unique in any object store.
func objectName(key string) string {
	hash := sha256.Sum256([]byte(key))
	return "guardtest-" + hex.EncodeToString(hash[:])
}
