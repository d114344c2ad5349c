package bucket_test

import (
	"testing"

	"gocloud.dev/blob"
	"gocloud.dev/blob/fileblob"
	"gocloud.dev/blob/memblob"

	"github.com/leasenode/leasenode/holder/statestore"
	"github.com/leasenode/leasenode/holder/statestore/bucket"
	"github.com/leasenode/leasenode/holder/statestore/statestoretest"
)

func conform(t *testing.T, s statestoretest.Subject) {
	t.Helper()
	for _, check := range statestoretest.Checks() {
		t.Run(check.Name, func(t *testing.T) {
			if err := check.Run(t.Context(), s); err != nil {
				t.Error(err)
			}
		})
	}
}

func TestMemoryBucketConformance(t *testing.T) {
	objects := memblob.OpenBucket(nil)
	defer objects.Close()
	conform(t, statestoretest.Subject{Store: bucket.New(objects), PageSize: 1000})
}

func TestFileBucketConformance(t *testing.T) {
	dir := t.TempDir()
	open := func() (statestore.ObjectStore, error) {
		objects, err := fileblob.OpenBucket(dir, &fileblob.Options{Metadata: fileblob.MetadataDontWrite})
		if err != nil {
			return nil, err
		}
		t.Cleanup(func() { _ = objects.Close() })
		return bucket.New(blob.PrefixedBucket(objects, "state/")), nil
	}
	store, err := open()
	if err != nil {
		t.Fatal(err)
	}
	conform(t, statestoretest.Subject{Store: store, Reopen: open, PageSize: 1000})
}
