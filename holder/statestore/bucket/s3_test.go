package bucket_test

import (
	"errors"
	"os/exec"
	"testing"

	"gocloud.dev/blob/s3blob"

	"github.com/leasenode/leasenode/holder/statestore"
	"github.com/leasenode/leasenode/holder/statestore/bucket"
	"github.com/leasenode/leasenode/holder/statestore/statestoretest"
	"github.com/leasenode/leasenode/internal/test/seaweed"
)

// SeaweedFS provides the S3 API.
func TestS3Conformance(t *testing.T) {
	server := startS3(t)
	open := func() (statestore.ObjectStore, error) {
		objects, err := s3blob.OpenBucket(t.Context(), server.Client(), server.Bucket, nil)
		if err != nil {
			return nil, err
		}
		t.Cleanup(func() { _ = objects.Close() })
		return bucket.New(objects), nil
	}
	store, err := open()
	if err != nil {
		t.Fatal(err)
	}
	conform(t, statestoretest.Subject{Store: store, Reopen: open, PageSize: 1000, PartSize: 16 << 20})
}

// startS3 runs a server until the test ends.
func startS3(t *testing.T) *seaweed.Server {
	t.Helper()
	server, err := seaweed.Start(t.Context(), t.TempDir())
	if errors.Is(err, exec.ErrNotFound) {
		t.Skip(err)
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		server.Stop()
		if t.Failed() {
			t.Logf("the log of the server ends with\n%s", server.LogTail())
		}
	})
	return server
}
