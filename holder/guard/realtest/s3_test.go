package realtest_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"strings"
	"testing"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/credentials"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/smithy-go"

	"github.com/leasenode/leasenode/holder/guard/guardtest"
	"github.com/leasenode/leasenode/holder/guard/objectguard"
	"github.com/leasenode/leasenode/internal/test/porttest"
)

// s3Bucket implements objectguard.Bucket for S3. docs/guides/fencing.md links to it.
type s3Bucket struct {
	client *s3.Client
	name   string
}

func (b s3Bucket) Get(ctx context.Context, name string) (objectguard.Object, error) {
	out, err := b.client.GetObject(ctx, &s3.GetObjectInput{Bucket: &b.name, Key: &name})
	if codeOf(err) == "NoSuchKey" {
		return objectguard.Object{}, fs.ErrNotExist
	}
	if err != nil {
		return objectguard.Object{}, err
	}
	defer out.Body.Close()
	body, err := io.ReadAll(out.Body)
	return objectguard.Object{Body: body, Version: *out.ETag}, err
}

func (b s3Bucket) Put(ctx context.Context, name string, object objectguard.Object) error {
	in := s3.PutObjectInput{Bucket: &b.name, Key: &name, Body: bytes.NewReader(object.Body)}
	if object.Version == "" {
		in.IfNoneMatch = aws.String("*")
	} else {
		in.IfMatch = &object.Version
	}
	_, err := b.client.PutObject(ctx, &in)
	switch codeOf(err) {
	case "PreconditionFailed", "ConditionalRequestConflict", "NoSuchKey":
		return objectguard.ErrChanged
	}
	return err
}

func codeOf(err error) string {
	if result, ok := errors.AsType[smithy.APIError](err); ok {
		return result.ErrorCode()
	}
	return ""
}

func TestS3(t *testing.T) {
	bucket := seaweedFS(t)
	subject := guardtest.ForBucket(func(context.Context) (objectguard.Bucket, error) { return bucket, nil })
	for _, failure := range guardtest.Run(t.Context(), subject) {
		t.Errorf("%s: %v", failure.Check, failure.Err)
	}
}

// seaweedFS starts SeaweedFS, and returns a new bucket in it.
func seaweedFS(t testing.TB) s3Bucket {
	path := findBinary(t, "weed")
	s := newServer(t)
	s.as = nil // weed can run as root, and may be installed where other users cannot read it
	args := []string{"server", "-dir=" + s.dir, "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.volumeSizeLimitMB=64", "-filer", "-s3", "-s3.port.iceberg=0"}
	first, err := porttest.Claim(t).Row(8)
	if err != nil {
		t.Fatal(err)
	}
	for i, part := range []string{"master", "volume", "filer", "s3"} {
		args = append(args, fmt.Sprintf("-%s.port=%d", part, first+2*i), fmt.Sprintf("-%s.port.grpc=%d", part, first+2*i+1))
	}
	b := s3Bucket{name: "guarded", client: s3.New(s3.Options{
		BaseEndpoint: aws.String(fmt.Sprintf("http://127.0.0.1:%d", first+6)), UsePathStyle: true, Region: "none",
		Credentials: credentials.NewStaticCredentialsProvider("test", "test", ""),
	})}
	s.start(t, func(ctx context.Context) error {
		_, err := b.client.CreateBucket(ctx, &s3.CreateBucketInput{Bucket: &b.name})
		if err != nil && !strings.HasPrefix(codeOf(err), "BucketAlready") {
			return err
		}
		// Unlike a bucket, an object needs the volume server, which starts independently.
		_, err = b.client.PutObject(ctx, &s3.PutObjectInput{Bucket: &b.name, Key: aws.String("ready"), Body: strings.NewReader("ready")})
		return err
	}, path, args...)
	return b
}
