package objects

import (
	"bytes"
	"context"
	"crypto/md5"
	"crypto/tls"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	awsmiddleware "github.com/aws/aws-sdk-go-v2/aws/middleware"
	awshttp "github.com/aws/aws-sdk-go-v2/aws/transport/http"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"
	"github.com/aws/smithy-go"
	"github.com/aws/smithy-go/middleware"
	smithyhttp "github.com/aws/smithy-go/transport/http"
	"golang.org/x/sync/errgroup"

	"github.com/leasenode/leasenode/lease"
)

const (
	// maxConnections also limits the memory of uploads, which send their content from where it is.
	maxConnections = 256
	// partBytes is the size above which an object is uploaded in parts, and the usual size of a part.
	partBytes = 16 << 20
	// maxPartUploads limits the parts of one object that are in transit.
	maxPartUploads = 4
	// abortTimeout limits the attempt to delete the parts of a failed upload.
	abortTimeout = time.Second
	// maxReplacedBytes exceeds the size of a manifest, an index entry and any other object whose name is reused.
	maxReplacedBytes = 16 << 10

	// S3's limits for one object, and for one request.
	maxParts   = 10_000
	maxDeletes = 1000
)

// errNoResult is a temporary error. S3 sends some 200s before it knows the outcome, and a broken gateway can send one
// for any request. The SDK takes such a response for a success even if it is empty, so each call checks its result.
var errNoResult = errors.New("the response lacks its result")

// bucket implements [Store] with the objects under a prefix in S3, or in a compatible server.
type bucket struct {
	client    *s3.Client
	transport *http.Transport
	name      string
	prefix    string // empty, or ends with a slash
	// addressing is the value of addressingVariable.
	addressing string
}

// addressingVariable says whether requests name the bucket in the "path", or in a "virtual" host name. The AWS CLI has
// that setting, but the Go SDK reads none.
const addressingVariable = "AWS_S3_ADDRESSING_STYLE"

func openBucket(ctx context.Context, location string) (Store, error) {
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

	settings, err := loadSettings(ctx)
	if err != nil {
		return nil, fmt.Errorf("load the AWS configuration: %w", err)
	}

	style := os.Getenv(addressingVariable)
	if style != "" && style != "path" && style != "virtual" {
		return nil, &lease.InvalidError{Field: addressingVariable, Problem: fmt.Sprintf("is %.100q", style), Limit: "path or virtual"}
	}

	b := &bucket{name: u.Host, prefix: strings.Trim(u.Path, "/"), addressing: style}
	if b.prefix != "" {
		b.prefix += "/"
	}
	b.transport = settings.HTTPClient.(*awshttp.BuildableClient).GetTransport() // it trusts AWS_CA_BUNDLE
	configureTransport(b.transport)
	b.client = s3.NewFromConfig(settings, b.configure, configureCredentials(ctx))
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
	// Servers other than Amazon's rarely have a host name per bucket.
	o.UsePathStyle = b.addressing == "path" || b.addressing == "" && o.BaseEndpoint != nil
	o.Retryer = aws.NopRetryer{}
	// Many compatible servers lack the newer checksums. Requests have an MD5, and LTX files have their own.
	o.RequestChecksumCalculation = aws.RequestChecksumCalculationWhenRequired
	o.ResponseChecksumValidation = aws.ResponseChecksumValidationWhenRequired
	o.ContinueHeaderThresholdBytes = -1
	o.APIOptions = append(o.APIOptions, sendPlainRequests)
}

// sendPlainRequests removes what the SDK adds, but some compatible servers reject, or change before they verify the
// signature.
func sendPlainRequests(stack *middleware.Stack) error {
	_, _ = stack.Finalize.Remove("DisableAcceptEncodingGzip")
	if stack.ID() == "DeleteObjects" { // it requires a checksum, for which the SDK would choose CRC32
		_, _ = stack.Initialize.Remove("AWSChecksum:SetupInputContext")
		_, _ = stack.Finalize.Remove("AWSChecksum:ComputeInputPayloadChecksum")
		_, _ = stack.Finalize.Remove("addInputChecksumTrailer")
		if err := smithyhttp.AddContentChecksumMiddleware(stack); err != nil {
			return err
		}
	}
	remover := middleware.FinalizeMiddlewareFunc("RemoveExtras", removeExtras)
	return stack.Finalize.Insert(remover, "Signing", middleware.Before)
}

func removeExtras(
	ctx context.Context, in middleware.FinalizeInput, next middleware.FinalizeHandler,
) (middleware.FinalizeOutput, middleware.Metadata, error) {
	request := in.Request.(*smithyhttp.Request)
	request.Header.Del("Amz-Sdk-Invocation-Id")
	request.Header.Del("Amz-Sdk-Request")
	parameters := strings.Split(request.URL.RawQuery, "&")
	parameters = slices.DeleteFunc(parameters, func(p string) bool { return strings.HasPrefix(p, "x-id=") })
	request.URL.RawQuery = strings.Join(parameters, "&")
	return next.HandleFinalize(ctx, in)
}

func configureTransport(t *http.Transport) {
	t.MaxConnsPerHost = maxConnections
	t.MaxIdleConns = maxConnections
	t.MaxIdleConnsPerHost = maxConnections
	t.IdleConnTimeout = 15 * time.Second // S3 closes a connection after about 20 s
	t.DisableCompression = true
	// In HTTP/2, requests share a connection, so a retry would use the one that has stalled.
	t.Protocols = new(http.Protocols)
	t.Protocols.SetHTTP1(true)
	t.TLSClientConfig.NextProtos = nil
}

// send applies [Retry] to a request to S3.
func send[T any](ctx context.Context, size int64, attempt Attempt[T]) (T, error) {
	return Retry(ctx, size, func(ctx context.Context, progress func()) (T, error) {
		value, err := attempt(ctx, progress)
		if isPermanent(err) {
			err = Permanent(err)
		}
		return value, err
	})
}

// isPermanent reports whether err is due to the request or the configuration.
func isPermanent(err error) bool {
	if _, untrusted := errors.AsType[*tls.CertificateVerificationError](err); untrusted {
		return true
	}
	if isExpiry(err) {
		return false
	}
	switch statusOf(err) {
	case http.StatusBadRequest: // S3 also responds so to a transfer that was interrupted or damaged
		return !hasCode(err, "RequestTimeout", "IncompleteBody", "BadDigest", "XAmzContentSHA256Mismatch")
	case http.StatusMovedPermanently, http.StatusFound, http.StatusPermanentRedirect,
		http.StatusUnauthorized, http.StatusForbidden, http.StatusNotFound, http.StatusMethodNotAllowed,
		http.StatusLengthRequired, http.StatusRequestEntityTooLarge, http.StatusRequestedRangeNotSatisfiable,
		http.StatusNotImplemented:
		return true
	}
	return false
}

// IsDenied reports whether a bucket's policy has caused err.
func IsDenied(err error) bool { return statusOf(err) == http.StatusForbidden }

// statusOf returns the HTTP status in err, or 0.
func statusOf(err error) int {
	if response, responded := errors.AsType[*awshttp.ResponseError](err); responded {
		return response.HTTPStatusCode()
	}
	return 0
}

func hasCode(err error, codes ...string) bool {
	failure, ok := errors.AsType[smithy.APIError](err)
	return ok && slices.Contains(codes, failure.ErrorCode())
}

// progressReader reports each read.
type progressReader struct {
	io.Reader
	progress func()
}

func (r progressReader) Read(p []byte) (int, error) {
	defer r.progress()
	return r.Reader.Read(p)
}

// newBody returns content for one attempt, which the SDK may read more than once.
func newBody(content *io.SectionReader, progress func()) io.ReadSeeker {
	own := io.NewSectionReader(content, 0, content.Size())
	return struct {
		io.Reader
		io.Seeker
	}{progressReader{own, progress}, own}
}

func contentMD5(content *io.SectionReader) (*string, error) {
	hash := md5.New()
	_, err := io.CopyN(hash, io.NewSectionReader(content, 0, content.Size()), content.Size()) // sizes its buffer to fit
	return new(base64.StdEncoding.EncodeToString(hash.Sum(nil))), err
}

func (b *bucket) key(name string) *string { return new(b.prefix + name) }

func (b *bucket) Put(ctx context.Context, name string, content *io.SectionReader) error {
	if content.Size() > partBytes {
		return b.putInParts(ctx, b.key(name), content)
	}
	sum, err := contentMD5(content)
	if err != nil {
		return err
	}
	_, err = send(ctx, content.Size(), func(ctx context.Context, progress func()) (any, error) {
		result, err := b.client.PutObject(ctx, &s3.PutObjectInput{
			Bucket: &b.name, Key: b.key(name), Body: newBody(content, progress), ContentMD5: sum,
		})
		if err == nil && aws.ToString(result.ETag) == "" {
			err = b.confirmContent(ctx, name, content)
		}
		return nil, err
	})
	if err == nil {
		noteTransfer(ctx, content.Size())
	}
	return err
}

// confirmContent is confirmSize for a PUT. Only small objects are ever replaced with other content, which can have the
// same size, so it reads those back.
func (b *bucket) confirmContent(ctx context.Context, name string, content *io.SectionReader) error {
	size := content.Size()
	if err := b.confirmSize(ctx, b.key(name), size); err != nil || size == 0 || size > maxReplacedBytes {
		return err
	}
	want, err := io.ReadAll(io.NewSectionReader(content, 0, size))
	if err != nil {
		return err
	}
	stored, err := b.Get(WithoutRetries(ctx), name, Range{Length: size})
	if err == nil && !bytes.Equal(stored, want) {
		return fmt.Errorf("%w, and the request has not taken effect", errNoResult)
	}
	return err
}

// absent is the size of an object that does not exist.
const absent = -1

// confirmSize finds out whether a write whose response lacks its result has taken effect. It lists the object, because
// an empty response to a HEAD or a GET would prove nothing either.
func (b *bucket) confirmSize(ctx context.Context, key *string, want int64) error {
	size := int64(absent)
	err := b.list(WithoutRetries(ctx), key, func(o types.Object) { // the caller's attempt is retried
		if aws.ToString(o.Key) == *key {
			size = aws.ToInt64(o.Size)
		}
	})
	if err == nil && size != want {
		return fmt.Errorf("%w, and the request has not taken effect", errNoResult)
	}
	return err
}

// putInParts does not use the SDK's transfer manager, which copies each part to memory.
func (b *bucket) putInParts(ctx context.Context, key *string, content *io.SectionReader) error {
	upload, err := send(ctx, 0, func(ctx context.Context, _ func()) (*s3.CreateMultipartUploadOutput, error) {
		result, err := b.client.CreateMultipartUpload(ctx, &s3.CreateMultipartUploadInput{Bucket: &b.name, Key: key})
		if err == nil && aws.ToString(result.UploadId) == "" {
			return nil, errNoResult
		}
		return result, err
	})
	if err != nil {
		return err
	}
	parts, err := b.putParts(ctx, s3.UploadPartInput{Bucket: &b.name, Key: key, UploadId: upload.UploadId}, content)
	if err == nil {
		err = b.complete(ctx, s3.CompleteMultipartUploadInput{
			Bucket: &b.name, Key: key, UploadId: upload.UploadId,
			MultipartUpload: &types.CompletedMultipartUpload{Parts: parts},
		}, content.Size())
	}
	if err != nil {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), abortTimeout)
		defer cancel()
		_, _ = b.client.AbortMultipartUpload(ctx, &s3.AbortMultipartUploadInput{
			Bucket: &b.name, Key: key, UploadId: upload.UploadId,
		})
	}
	return err
}

func (b *bucket) putParts(
	ctx context.Context, upload s3.UploadPartInput, content *io.SectionReader,
) ([]types.CompletedPart, error) {
	size := max(partBytes, content.Size()/maxParts+1)
	parts := make([]types.CompletedPart, (content.Size()+size-1)/size)
	uploads, ctx := errgroup.WithContext(ctx)
	uploads.SetLimit(maxPartUploads)
	for i := 0; i < len(parts) && ctx.Err() == nil; i++ {
		uploads.Go(func() (err error) {
			offset := int64(i) * size
			part := &parts[i]
			part.PartNumber = new(int32(i + 1))
			input := upload
			input.PartNumber = part.PartNumber
			section := io.NewSectionReader(content, offset, min(size, content.Size()-offset))
			part.ETag, err = b.putPart(ctx, input, section)
			if err == nil {
				noteTransfer(ctx, section.Size())
			}
			return err
		})
	}
	uploads.Go(ctx.Err) // the loop may have ended early
	return parts, uploads.Wait()
}

func (b *bucket) putPart(
	ctx context.Context, part s3.UploadPartInput, content *io.SectionReader,
) (etag *string, err error) {
	part.ContentMD5, err = contentMD5(content)
	if err != nil {
		return nil, err
	}
	return send(ctx, content.Size(), func(ctx context.Context, progress func()) (*string, error) {
		attempt := part
		attempt.Body = newBody(content, progress)
		result, err := b.client.UploadPart(ctx, &attempt)
		if err != nil {
			return nil, err
		}
		if aws.ToString(result.ETag) == "" {
			return nil, errNoResult
		}
		return result.ETag, nil
	})
}

func (b *bucket) complete(ctx context.Context, upload s3.CompleteMultipartUploadInput, size int64) error {
	_, err := send(WithRetryLimit(ctx, maxSilence), 0, func(ctx context.Context, _ func()) (any, error) {
		result, err := b.client.CompleteMultipartUpload(ctx, new(upload))
		lacksResult := err == nil && aws.ToString(result.ETag) == ""
		// After NoSuchUpload, an earlier attempt has completed it, or still may.
		if lacksResult || hasCode(err, "NoSuchUpload") {
			err = b.confirmSize(ctx, upload.Key, size)
		}
		return nil, err
	})
	return err
}

func (b *bucket) Get(ctx context.Context, name string, part Range) ([]byte, error) {
	content, err := send(ctx, 0, func(ctx context.Context, progress func()) ([]byte, error) {
		object, err := b.client.GetObject(ctx, &s3.GetObjectInput{
			Bucket: &b.name,
			Key:    b.key(name),
			Range:  new(fmt.Sprintf("bytes=%d-%d", part.Offset, part.Offset+part.Length-1)),
		})
		if err != nil {
			return nil, err
		}
		defer object.Body.Close()
		return readObject(object, part, progress)
	})
	switch {
	case err == nil, statusOf(err) == http.StatusRequestedRangeNotSatisfiable:
		noteTransfer(ctx, int64(len(content)))
		return content, nil
	case hasCode(err, "NoSuchKey") && name == Manifest:
		return nil, fmt.Errorf("%s: %w", b.Location(), ErrMissingStore)
	case hasCode(err, "NoSuchKey"):
		return nil, fmt.Errorf("%s: %w", name, ErrNotFound)
	}
	return nil, fmt.Errorf("read %s/%s (check the bucket, the credentials, AWS_REGION and AWS_ENDPOINT_URL): %w",
		b.Location(), name, err)
}

// readObject returns the part of an object that a response has. Content that ends early would pass for a corrupt object.
func readObject(object *s3.GetObjectOutput, part Range, progress func()) ([]byte, error) {
	body := progressReader{object.Body, progress}
	if object.ContentRange == nil { // a server may ignore the range
		content, err := readPart(body, part)
		isBlank := len(content) == 0 && object.ETag == nil && aws.ToInt64(object.ContentLength) <= 0
		if err == nil && isBlank {
			err = errNoResult
		}
		return content, err
	}

	content, err := readPart(body, Range{Length: part.Length})
	var first, last int64
	if _, malformed := fmt.Sscanf(*object.ContentRange, "bytes %d-%d", &first, &last); malformed != nil {
		return content, err // as some servers describe an empty object
	}
	if err == nil && (first != part.Offset || int64(len(content)) < min(part.Length, last-first+1)) {
		err = errNoResult
	}
	return content, err
}

// readPart tells a body that ends from one that breaks off, which [io.ReadFull] does not.
func readPart(body io.Reader, part Range) ([]byte, error) {
	_, err := io.CopyN(io.Discard, body, part.Offset)
	content := make([]byte, 0, part.Length)
	for err == nil && len(content) < cap(content) {
		var n int
		n, err = body.Read(content[len(content):cap(content)])
		content = content[:len(content)+n]
	}
	if err == io.EOF {
		err = nil
	}
	return content, err
}

func (b *bucket) List(ctx context.Context, dir string, visit func(Object)) error {
	return b.list(ctx, b.key(dir+"/"), func(o types.Object) {
		name := strings.TrimPrefix(aws.ToString(o.Key), b.prefix)
		if !strings.HasSuffix(name, "/") { // some tools store such an object for each directory
			visit(Object{Name: name, Size: aws.ToInt64(o.Size)})
		}
	})
}

func (b *bucket) Lists(ctx context.Context, name string) (listed bool, err error) {
	key := b.key(name)
	err = b.list(ctx, key, func(o types.Object) { listed = listed || aws.ToString(o.Key) == *key })
	return listed, err
}

func (b *bucket) list(ctx context.Context, prefix *string, visit func(types.Object)) error {
	request := s3.ListObjectsV2Input{Bucket: &b.name, Prefix: prefix}
	for {
		page, err := b.listPage(ctx, request)
		if err != nil {
			return err
		}
		for _, o := range page.Contents {
			visit(o)
		}
		if !*page.IsTruncated {
			return nil
		}
		request.ContinuationToken = page.NextContinuationToken
	}
}

func (b *bucket) listPage(ctx context.Context, request s3.ListObjectsV2Input) (*s3.ListObjectsV2Output, error) {
	return send(ctx, 0, func(ctx context.Context, _ func()) (*s3.ListObjectsV2Output, error) {
		page, err := b.client.ListObjectsV2(ctx, new(request))
		if err != nil {
			return nil, err
		}
		if page.IsTruncated == nil || (*page.IsTruncated && aws.ToString(page.NextContinuationToken) == "") {
			return nil, fmt.Errorf("list %s: %w", *request.Prefix, errNoResult)
		}
		return page, nil
	})
}

func (b *bucket) Delete(ctx context.Context, names []string) error {
	for batch := range slices.Chunk(names, maxDeletes) {
		deleted, err := b.deleteBatch(ctx, batch)
		if errors.Is(err, ErrUnavailable) { // after any other error, the server may only lack that request
			return err
		}
		for _, name := range batch {
			if deleted[*b.key(name)] {
				continue
			}
			if err := b.deleteOne(ctx, b.key(name)); err != nil {
				return err
			}
		}
	}
	return nil
}

// deleteBatch returns the keys that the server says are deleted.
func (b *bucket) deleteBatch(ctx context.Context, names []string) (map[string]bool, error) {
	request := new(types.Delete)
	for _, name := range names {
		request.Objects = append(request.Objects, types.ObjectIdentifier{Key: b.key(name)})
	}
	result, err := send(ctx, 0, func(ctx context.Context, _ func()) (*s3.DeleteObjectsOutput, error) {
		return b.client.DeleteObjects(ctx, &s3.DeleteObjectsInput{Bucket: &b.name, Delete: request})
	})
	if err != nil {
		return nil, err
	}
	deleted := map[string]bool{}
	for _, o := range result.Deleted {
		deleted[aws.ToString(o.Key)] = true
	}
	return deleted, nil
}

// deleteOne deletes an object. The result of that request is the status 204 or, on some servers, NoSuchKey.
func (b *bucket) deleteOne(ctx context.Context, key *string) error {
	_, err := send(ctx, 0, func(ctx context.Context, _ func()) (any, error) {
		result, err := b.client.DeleteObject(ctx, &s3.DeleteObjectInput{Bucket: &b.name, Key: key})
		switch {
		case hasCode(err, "NoSuchKey"), err == nil && hasNoContent(result.ResultMetadata):
			return nil, nil
		case err == nil, statusOf(err) == http.StatusNotFound:
			return nil, b.confirmSize(ctx, key, absent)
		}
		return nil, err
	})
	return err
}

func hasNoContent(result middleware.Metadata) bool {
	response, ok := awsmiddleware.GetRawResponse(result).(*smithyhttp.Response)
	return ok && response.StatusCode == http.StatusNoContent
}

func (b *bucket) Location() string { return strings.TrimSuffix("s3://"+b.name+"/"+b.prefix, "/") }

func (b *bucket) Close() { b.transport.CloseIdleConnections() }
