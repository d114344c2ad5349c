package objects

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/url"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	awshttp "github.com/aws/aws-sdk-go-v2/aws/transport/http"
	"github.com/aws/aws-sdk-go-v2/config"
	"github.com/aws/aws-sdk-go-v2/credentials"
	"github.com/aws/aws-sdk-go-v2/credentials/endpointcreds"
	"github.com/aws/aws-sdk-go-v2/credentials/processcreds"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/smithy-go"
	"github.com/aws/smithy-go/logging"
	"github.com/aws/smithy-go/middleware"
)

// credentialsTimeout limits one of the SDK's three attempts to get credentials. All requests share that refresh, and
// none can cancel it. Three such times are well within the last minute of the former credentials.
const credentialsTimeout = 10 * time.Second

type refreshKey struct{}

// WithRefreshObserver returns a context for [Open]. The store then calls observer when it cannot refresh its
// credentials, and continues with the former ones. The error has no secret. observer must not block.
func WithRefreshObserver(ctx context.Context, observer func(error)) context.Context {
	return context.WithValue(ctx, refreshKey{}, observer)
}

// loadSettings reads the configuration of the AWS tools.
func loadSettings(ctx context.Context) (aws.Config, error) {
	client := awshttp.NewBuildableClient().WithTimeout(credentialsTimeout)
	return config.LoadDefaultConfig(ctx,
		config.WithDefaultRegion("us-east-1"),
		config.WithLogger(logging.Nop{}),
		config.WithHTTPClient(client),
		// A container's endpoint ignores that client.
		config.WithEndpointCredentialOptions(func(o *endpointcreds.Options) { o.HTTPClient = client }),
	)
}

// configureCredentials returns an option of the S3 client. ctx is that of [Open].
func configureCredentials(ctx context.Context) func(*s3.Options) {
	observer, _ := ctx.Value(refreshKey{}).(func(error))
	return func(o *s3.Options) {
		if aws.IsCredentialsProvider(o.Credentials, credentials.StaticCredentialsProvider{}) {
			o.APIOptions = append(o.APIOptions, makeExpiryPermanent)
		}
		o.Credentials = cachedCredentials{o.Credentials, observer}
	}
}

// isExpiry reports whether the server has rejected the credentials, after which the SDK refreshes them.
func isExpiry(err error) bool { return hasCode(err, "ExpiredToken", "ExpiredTokenException") }

// makeExpiryPermanent is for credentials that nothing can refresh.
func makeExpiryPermanent(stack *middleware.Stack) error {
	mark := func(
		ctx context.Context, in middleware.InitializeInput, next middleware.InitializeHandler,
	) (middleware.InitializeOutput, middleware.Metadata, error) {
		out, metadata, err := next.HandleInitialize(ctx, in)
		if isExpiry(err) {
			err = Permanent(err)
		}
		return out, metadata, err
	}
	return stack.Initialize.Add(middleware.InitializeMiddlewareFunc("MakeExpiryPermanent", mark), middleware.Before)
}

// cachedCredentials adapts the SDK's cache to [Retry], and reports its failed refreshes.
type cachedCredentials struct {
	cache    aws.CredentialsProvider
	observer func(error) // or nil
}

// Retrieve makes missing credentials a permanent error. Their providers have retried already.
func (c cachedCredentials) Retrieve(ctx context.Context) (aws.Credentials, error) {
	current, err := c.cache.Retrieve(middleware.SetLogger(ctx, c))
	if process, failed := errors.AsType[*processcreds.ProviderError](err); failed {
		// Its own message can quote the output of the process.
		err = fmt.Errorf("credential_process: %w", cmp.Or(errors.Unwrap(process.Err), process.Err))
	}
	if err != nil && ctx.Err() == nil {
		err = Permanent(err)
	}
	return current, err
}

// InvalidateCredentials is what the SDK calls after [isExpiry].
func (c cachedCredentials) InvalidateCredentials(rejected aws.Credentials) {
	if cache, ok := c.cache.(*aws.CredentialsCache); ok {
		cache.InvalidateCredentials(rejected)
	}
}

// Logf gets the cache's warnings, which are its only report of a refresh that has failed.
func (c cachedCredentials) Logf(class logging.Classification, _ string, args ...any) {
	if class != logging.Warn || c.observer == nil {
		return
	}
	for _, arg := range args {
		if err, ok := arg.(error); ok {
			c.observer(withoutSecrets(err))
		}
	}
}

// withoutSecrets omits a provider's URL, which can be the key to a container's credentials, and the text of its
// response, which can quote the request.
func withoutSecrets(err error) error {
	type response interface {
		error
		HTTPStatusCode() int
	}
	if failure, ok := errors.AsType[*url.Error](err); ok {
		return failure.Err
	}
	if failure, ok := errors.AsType[smithy.APIError](err); ok && failure.ErrorCode() != "" {
		return fmt.Errorf("the provider has responded with %s", failure.ErrorCode())
	}
	if failure, ok := errors.AsType[response](err); ok {
		return fmt.Errorf("the provider has responded with status %d and no credentials", failure.HTTPStatusCode())
	}
	return err
}
