// Package seaweed runs SeaweedFS, a real S3 server, for tests and benchmarks.
//
// It needs weed in PATH, which .ci/install provides. The server checks signatures, so a proxy in
// front of it must preserve the Host header.
package seaweed

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/credentials"
	"github.com/aws/aws-sdk-go-v2/service/s3"

	"github.com/leasenode/leasenode/internal/base/portblock"
	"github.com/leasenode/leasenode/internal/base/proccluster"
)

const (
	// startTimeout is how long a server may take to start, on a busy machine.
	startTimeout = 90 * time.Second

	region     = "us-east-1"
	accessKey  = "test"
	secretKey  = "test"
	identities = `{"identities":[{"name":"test","actions":["Admin"],
		"credentials":[{"accessKey":"` + accessKey + `","secretKey":"` + secretKey + `"}]}]}`
)

// Server is a running S3 server.
type Server struct {
	// URL is the endpoint, as in http://127.0.0.1:8333.
	URL string
	// Bucket exists, and is empty at first.
	Bucket string

	ports   *portblock.Block
	process *proccluster.Process
}

// Start runs a server with its data and its log in dir, and returns when it can store objects. The
// error is [exec.ErrNotFound] if weed is not installed. Ctx limits only the start: call [Server.Stop].
func Start(ctx context.Context, dir string) (*Server, error) {
	weed, err := exec.LookPath("weed")
	if err != nil {
		return nil, fmt.Errorf("SeaweedFS is not installed: %w", err)
	}

	ports, err := portblock.Claim()
	if err != nil {
		return nil, err
	}

	s := &Server{Bucket: "state", ports: ports}
	args, err := s.configure(dir)
	if err != nil {
		return nil, errors.Join(err, ports.Close())
	}

	s.process, err = proccluster.Start(proccluster.Command{
		Name: "weed",
		Path: weed,
		Args: args,
		// By default, it creates seven volumes at a time, which delays uploads.
		Env: append(os.Environ(), "WEED_MASTER_VOLUME_GROWTH_COPY_1=1"),
		Log: filepath.Join(dir, "log"),
	})
	if err != nil {
		return nil, errors.Join(err, ports.Close())
	}

	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	if err := (proccluster.Cluster{s.process}).Await(ctx, s.prepareBucket); err != nil {
		s.Stop()
		return nil, fmt.Errorf("SeaweedFS is not ready: %w\n%s", err, s.LogTail())
	}
	return s, nil
}

// configure prepares dir, chooses s.URL, and returns the arguments of weed.
func (s *Server) configure(dir string) ([]string, error) {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return nil, err
	}
	config := filepath.Join(dir, "identities.json")
	if err := os.WriteFile(config, []byte(identities), 0o600); err != nil {
		return nil, err
	}

	// One weed process runs several servers. Each needs ports of its own, so that tests can run in parallel.
	portFlags := []string{
		"-s3.port", "-s3.port.grpc", "-s3.port.iceberg", "-master.port", "-master.port.grpc",
		"-volume.port", "-volume.port.grpc", "-filer.port", "-filer.port.grpc",
	}

	addrs, err := s.ports.Addrs(len(portFlags))
	if err != nil {
		return nil, err
	}

	s.URL = "http://" + addrs[0] // that of -s3.port
	args := []string{
		"server",
		"-dir", dir,
		"-s3.config", config,
		"-ip", "127.0.0.1",
		"-s3",
		"-volume.max", "50",
		"-master.volumeSizeLimitMB", "25000", // not preallocated; the benchmark stores several GB
	}

	for i, addr := range addrs {
		_, port, err := net.SplitHostPort(addr)
		if err != nil {
			return nil, err
		}
		args = append(args, portFlags[i], port)
	}
	return args, nil
}

// prepareBucket creates the bucket if necessary, and checks that it accepts objects.
func (s *Server) prepareBucket(ctx context.Context) error {
	client := s3.New(s.Client().Options(), func(o *s3.Options) { o.Retryer = aws.NopRetryer{} })
	// Start calls this repeatedly, so the bucket may already exist. The error matters only if the upload fails
	// too.
	_, createErr := client.CreateBucket(ctx, &s3.CreateBucketInput{Bucket: &s.Bucket})
	// Unlike a bucket, an object needs the volume server, which starts independently.
	key := aws.String("ready")
	// Once the first upload has created a volume, the next one stalls until the master has warmed up, for up to 20 s.
	for range 2 {
		input := &s3.PutObjectInput{Bucket: &s.Bucket, Key: key, Body: strings.NewReader("ready")}
		if _, err := client.PutObject(ctx, input); err != nil {
			return errors.Join(createErr, err)
		}
	}
	_, err := client.DeleteObject(ctx, &s3.DeleteObjectInput{Bucket: &s.Bucket, Key: key})
	return err
}

// Client returns a new client of the server.
func (s *Server) Client() *s3.Client {
	return s3.New(s3.Options{
		BaseEndpoint: aws.String(s.URL),
		Region:       region,
		UsePathStyle: true,
		Credentials:  credentials.NewStaticCredentialsProvider(accessKey, secretKey, ""),
	})
}

// Env returns the variables with which an AWS SDK reaches the server at endpoint, which is s.URL or
// a proxy for it.
func (s *Server) Env(endpoint string) []string {
	return []string{
		"AWS_ENDPOINT_URL=" + endpoint,
		"AWS_REGION=" + region,
		"AWS_ACCESS_KEY_ID=" + accessKey,
		"AWS_SECRET_ACCESS_KEY=" + secretKey,
	}
}

// LogTail returns the end of the server's log.
func (s *Server) LogTail() string { return s.process.LastLines(30) }

// Stop kills the server, and waits for it to exit.
func (s *Server) Stop() {
	_ = s.process.Kill()
	_ = s.ports.Close()
}
