package objects

import (
	"context"
	"crypto/md5"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/aws/ratelimit"
	"github.com/aws/aws-sdk-go-v2/aws/retry"
	awshttp "github.com/aws/aws-sdk-go-v2/aws/transport/http"
	"github.com/aws/aws-sdk-go-v2/config"
	"github.com/aws/aws-sdk-go-v2/feature/s3/transfermanager"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"
	"github.com/aws/smithy-go/logging"

	"github.com/leasenode/leasenode/lease"
)

const (
	maxConnections = 256
	// maxPutBytes is the size above which an object is uploaded in parts, which are retried separately.
	maxPutBytes = 64 << 20
	// maxDeletes is S3's limit for one request.
	maxDeletes = 1000
)

// bucket implements [Store] with the objects under a prefix in S3, or in a compatible server.
type bucket struct {
	client    *s3.Client
	transport *http.Transport
	name      string
	prefix    string // empty, or ends with a slash
}

func openBucket(ctx context.Context, location string, stallTimeout time.Duration) (Store, error) {
	u, err := url.Parse(location)
	isBucket := err == nil && u.Scheme == "s3" && u.Host != ""
	if !isBucket || hasExtras(u, location) {
		// The location is not quoted, because it may have credentials.
		return nil, &lease.InvalidError{
			Field:   "sqlite",
			Problem: "is an unsupported URL",
			Limit: "a directory or s3://BUCKET/PREFIX; " +
				"put the server in AWS_ENDPOINT_URL, and the region in AWS_REGION",
		}
	}

	settings, err := config.LoadDefaultConfig(ctx,
		config.WithDefaultRegion("us-east-1"),
		config.WithLogger(logging.Nop{}),
		config.WithHTTPClient(awshttp.NewBuildableClient()),
	)
	if err != nil {
		return nil, fmt.Errorf("load the AWS configuration: %w", err)
	}

	b := &bucket{name: u.Host, prefix: strings.Trim(u.Path, "/")}
	if b.prefix != "" {
		b.prefix += "/"
	}
	b.transport = settings.HTTPClient.(*awshttp.BuildableClient).GetTransport() // it trusts AWS_CA_BUNDLE
	limitTransport(b.transport, stallTimeout)
	b.client = s3.NewFromConfig(settings, b.configure)
	return b, nil
}

// hasExtras reports whether u, parsed from location, has credentials, a port, a query or a fragment.
func hasExtras(u *url.URL, location string) bool {
	return u.User != nil || u.Port() != "" || strings.ContainsAny(location, "?#")
}

// configure sets the options of the S3 client.
func (b *bucket) configure(o *s3.Options) {
	o.HTTPClient = &http.Client{
		Transport: b.transport,
		// A redirect could turn a PUT into a GET, whose success would pass for that of the upload.
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
	o.UsePathStyle = o.BaseEndpoint != nil // servers other than Amazon's rarely have a host name per bucket
	// Many compatible servers lack the newer checksums. Put sends an MD5, and LTX files have their own.
	o.RequestChecksumCalculation = aws.RequestChecksumCalculationWhenRequired
	o.ResponseChecksumValidation = aws.ResponseChecksumValidationWhenRequired
	o.Retryer = retry.NewStandard(func(o *retry.StandardOptions) {
		o.MaxBackoff = 200 * time.Millisecond // a client is waiting
		o.RateLimiter = ratelimit.None
	})
}

// limitTransport limits the connections of t, and makes a request fail if it transfers nothing for stallTimeout.
func limitTransport(t *http.Transport, stallTimeout time.Duration) {
	t.MaxConnsPerHost = maxConnections
	t.MaxIdleConns = maxConnections
	t.MaxIdleConnsPerHost = maxConnections
	t.IdleConnTimeout = stallTimeout / 2 // closes an idle connection before it would count as stalled
	// Stalls are detected per connection, so use HTTP/1. In HTTP/2, requests share a connection, and the traffic of
	// the others would hide that one has stalled.
	t.Protocols = new(http.Protocols)
	t.Protocols.SetHTTP1(true)
	t.TLSClientConfig.NextProtos = nil
	dial := t.DialContext
	t.DialContext = func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := dial(ctx, network, address)
		if err != nil {
			return nil, err
		}
		return watchedConn{conn, stallTimeout}, nil
	}
}

// watchedConn fails when it has neither sent nor received for stallTimeout. Unlike a timeout for the whole request,
// that lets a transfer of any size succeed.
type watchedConn struct {
	net.Conn
	stallTimeout time.Duration
}

func (c watchedConn) Read(p []byte) (int, error) {
	_ = c.SetDeadline(time.Now().Add(c.stallTimeout))
	return c.Conn.Read(p)
}

func (c watchedConn) Write(p []byte) (int, error) {
	_ = c.SetDeadline(time.Now().Add(c.stallTimeout))
	return c.Conn.Write(p)
}

// classify wraps err in [ErrUnavailable] if the SDK has used up its retries, which it spends only on temporary
// errors.
func classify(err error) error {
	if _, retried := errors.AsType[*retry.MaxAttemptsError](err); retried {
		return fmt.Errorf("%w: %w", ErrUnavailable, err)
	}
	return err
}

func (b *bucket) key(name string) *string { return new(b.prefix + name) }

func (b *bucket) Put(ctx context.Context, name string, content *io.SectionReader) error {
	if content.Size() > maxPutBytes {
		return b.putInParts(ctx, name, content)
	}
	hash := md5.New()
	if _, err := io.Copy(hash, io.NewSectionReader(content, 0, content.Size())); err != nil {
		return err
	}
	sum := base64.StdEncoding.EncodeToString(hash.Sum(nil))
	_, err := b.client.PutObject(ctx, &s3.PutObjectInput{
		Bucket:     &b.name,
		Key:        b.key(name),
		Body:       content,
		ContentMD5: &sum,
	})
	return classify(err)
}

func (b *bucket) putInParts(ctx context.Context, name string, content *io.SectionReader) error {
	uploader := transfermanager.New(b.client, func(o *transfermanager.Options) {
		o.RequestChecksumCalculation = aws.RequestChecksumCalculationWhenRequired
		o.FailTimeout = 5 * time.Second // to delete the parts, even if ctx has ended
	})
	_, err := uploader.UploadObject(ctx, &transfermanager.UploadObjectInput{
		Bucket: &b.name,
		Key:    b.key(name),
		Body:   content,
	})
	return classify(err)
}

func (b *bucket) Get(ctx context.Context, name string) (io.ReadCloser, error) {
	object, err := b.client.GetObject(ctx, &s3.GetObjectInput{Bucket: &b.name, Key: b.key(name)})
	if _, absent := errors.AsType[*types.NoSuchKey](err); absent {
		if name == Manifest {
			return nil, fmt.Errorf("s3://%s/%s: %w", b.name, b.prefix, ErrMissingStore)
		}
		return nil, fmt.Errorf("%s: %w", name, ErrNotFound)
	}
	if err != nil {
		return nil, fmt.Errorf("read s3://%s/%s (check the bucket, the credentials, "+
			"AWS_REGION and AWS_ENDPOINT_URL): %w",
			b.name, *b.key(name), classify(err))
	}
	return object.Body, nil
}

func (b *bucket) List(ctx context.Context, dir string, visit func(Object)) error {
	pages := s3.NewListObjectsV2Paginator(b.client, &s3.ListObjectsV2Input{Bucket: &b.name, Prefix: b.key(dir + "/")})
	for pages.HasMorePages() {
		page, err := pages.NextPage(ctx)
		if err != nil {
			return classify(err)
		}
		// Every real listing has this field. The SDK also accepts a 200 with an empty body, as from a broken
		// gateway, which would make a tenant seem to have no data.
		if page.IsTruncated == nil {
			return fmt.Errorf("%w: the listing of %s is incomplete", ErrUnavailable, dir)
		}
		for _, o := range page.Contents {
			visit(Object{
				Name: strings.TrimPrefix(aws.ToString(o.Key), b.prefix),
				Size: aws.ToInt64(o.Size),
				Time: aws.ToTime(o.LastModified),
			})
		}
	}
	return nil
}

func (b *bucket) Delete(ctx context.Context, names []string) error {
	for batch := range slices.Chunk(names, maxDeletes) {
		request := &types.Delete{Quiet: new(true)}
		for _, name := range batch {
			request.Objects = append(request.Objects, types.ObjectIdentifier{Key: b.key(name)})
		}
		result, err := b.client.DeleteObjects(ctx, &s3.DeleteObjectsInput{Bucket: &b.name, Delete: request})
		if err != nil || len(result.Errors) > 0 { // not every compatible server accepts this request
			err = b.deleteEach(ctx, batch)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (b *bucket) deleteEach(ctx context.Context, names []string) error {
	for _, name := range names {
		_, err := b.client.DeleteObject(ctx, &s3.DeleteObjectInput{Bucket: &b.name, Key: b.key(name)})
		response, responded := errors.AsType[*awshttp.ResponseError](err)
		absent := responded && response.HTTPStatusCode() == http.StatusNotFound
		if err != nil && !absent {
			return classify(err)
		}
	}
	return nil
}

func (*bucket) LevelDir(level int) string { return fmt.Sprintf("%04x", level) }

func (b *bucket) Close() { b.transport.CloseIdleConnections() }
