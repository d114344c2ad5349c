package bucket_test

import (
	"context"
	"log"

	"gocloud.dev/blob"
	_ "gocloud.dev/blob/s3blob" // opens URLs that begin with s3://

	"github.com/leasenode/leasenode/holder/statestore/bucket"
	"github.com/leasenode/leasenode/holder/statestore/statestoretest"
)

// Open a bucket, and run the conformance suite once before storing state in it.
func ExampleNew() {
	ctx := context.Background()
	all, err := blob.OpenBucket(ctx, "s3://company-data?region=eu-central-1")
	if err != nil {
		log.Fatal(err)
	}
	defer all.Close()
	objects := bucket.New(blob.PrefixedBucket(all, "accounts/state/"))
	for _, failure := range statestoretest.Run(ctx, statestoretest.Subject{Store: objects, PageSize: 1000, PartSize: 16 << 20}) {
		log.Printf("%s: %v", failure.Check, failure.Err)
	}
	// Then, as the owner of a key: statestore.Open(ctx, objects, l)
}
