package bucket_test

import (
	"context"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/credentials"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"gocloud.dev/blob/s3blob"

	"github.com/leasenode/leasenode/holder/statestore"
	"github.com/leasenode/leasenode/holder/statestore/bucket"
	"github.com/leasenode/leasenode/holder/statestore/statestoretest"
	"github.com/leasenode/leasenode/internal/test/porttest"
)

// waitTimeout is how long a server may take to start, on a busy machine.
const waitTimeout = 90 * time.Second

// SeaweedFS provides the S3 API.
func TestS3Conformance(t *testing.T) {
	client := startS3(t)
	open := func() (statestore.ObjectStore, error) {
		objects, err := s3blob.OpenBucket(t.Context(), client, "state", nil)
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

// startS3 runs a server with the bucket "state" until the test ends, and returns a client.
func startS3(t *testing.T) *s3.Client {
	t.Helper()
	weed, err := exec.LookPath("weed")
	if err != nil {
		t.Skip("weed (SeaweedFS) is not installed")
	}
	dir := t.TempDir()
	endpoint, args := serverArgs(t, dir)
	log, err := os.Create(filepath.Join(dir, "log"))
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()
	cmd := exec.Command(weed, args...)
	cmd.Stdout, cmd.Stderr = log, log
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
		if text, err := os.ReadFile(log.Name()); t.Failed() && err == nil {
			t.Logf("the log of the server ends with\n%s", text[max(0, len(text)-5000):])
		}
	})
	client := s3.New(s3.Options{
		BaseEndpoint: aws.String(endpoint), Region: "any", UsePathStyle: true,
		Credentials: credentials.NewStaticCredentialsProvider("test", "test", ""),
	})
	ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
	defer cancel()
	for {
		_, err := client.CreateBucket(ctx, &s3.CreateBucketInput{Bucket: aws.String("state")})
		if err == nil || strings.Contains(err.Error(), "BucketAlready") {
			// Unlike a bucket, an object needs the volume server, which starts independently.
			_, err = client.PutObject(ctx, &s3.PutObjectInput{Bucket: aws.String("state"), Key: aws.String("ready"), Body: strings.NewReader("ready")})
		}
		if err == nil {
			return client
		}
		select {
		case <-time.After(200 * time.Millisecond):
		case <-ctx.Done():
			t.Fatalf("S3 is not ready after %v: %v", waitTimeout, err)
		}
	}
}

// serverArgs returns the S3 endpoint and the arguments of a server that stores its data in dir.
func serverArgs(t *testing.T, dir string) (endpoint string, args []string) {
	t.Helper()
	identities := filepath.Join(dir, "identities.json")
	if err := os.WriteFile(identities, []byte(`{"identities":[{"name":"test","credentials":[{"accessKey":"test","secretKey":"test"}],"actions":["Admin"]}]}`), 0o600); err != nil {
		t.Fatal(err)
	}
	args = []string{"server", "-dir", dir, "-s3.config", identities, "-ip", "127.0.0.1", "-s3", "-volume.max", "50", "-master.volumeSizeLimitMB", "64"}
	for i, addr := range porttest.Addrs(t, 9) {
		_, port, err := net.SplitHostPort(addr)
		if err != nil {
			t.Fatal(err)
		}
		flags := []string{"-s3.port", "-s3.port.grpc", "-s3.port.iceberg", "-master.port", "-master.port.grpc", "-volume.port", "-volume.port.grpc", "-filer.port", "-filer.port.grpc"}
		args = append(args, flags[i], port)
		if i == 0 {
			endpoint = "http://" + addr
		}
	}
	return endpoint, args
}
