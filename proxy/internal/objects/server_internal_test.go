package objects

import (
	"errors"
	"net/http"
	"path/filepath"
	"testing"

	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/stretchr/testify/require"
)

// requestRecorder takes the place of the network.
type requestRecorder struct{ last *http.Request }

func (r *requestRecorder) Do(request *http.Request) (*http.Response, error) {
	r.last = request
	return nil, errors.New("not sent")
}

// openRecorded opens a bucket with only these variables, given as pairs of a name and a value.
func openRecorded(t *testing.T, variables ...string) (*bucket, *requestRecorder) {
	absent := filepath.Join(t.TempDir(), "absent")
	variables = append([]string{
		"AWS_ACCESS_KEY_ID", "id", "AWS_SECRET_ACCESS_KEY", "secret", "AWS_SESSION_TOKEN", "", "AWS_REGION", "eu-west-1",
		"AWS_ENDPOINT_URL", "https://localhost:1", "AWS_ENDPOINT_URL_S3", "", "AWS_USE_FIPS_ENDPOINT", "",
		"AWS_EC2_METADATA_DISABLED", "true", "AWS_CONFIG_FILE", absent, "AWS_SHARED_CREDENTIALS_FILE", absent,
		addressingVariable, "",
	}, variables...)
	for i := 0; i < len(variables); i += 2 {
		t.Setenv(variables[i], variables[i+1])
	}
	s, err := openBucket(t.Context(), "s3://bucket/p")
	require.NoError(t, err)
	b, recorder := s.(*bucket), new(requestRecorder)
	b.client = s3.New(b.client.Options(), func(o *s3.Options) { o.HTTPClient = recorder })
	return b, recorder
}

func TestServerIsIdentifiedByItsURLOrRegion(t *testing.T) {
	serverOf := func(url string, variables ...string) Server {
		b, _ := openRecorded(t, append(variables, "AWS_ENDPOINT_URL", url)...)
		return b.Server()
	}
	custom := serverOf("https://localhost/gateway")
	respelled := serverOf("https://user:password@LocalHost/gateway/", "AWS_REGION", "auto")
	require.Equal(t, custom.URL, respelled.URL)
	require.Equal(t, custom.ID(), respelled.ID())
	require.Equal(t, custom, serverOf("https://localhost:1", "AWS_ENDPOINT_URL_S3", custom.URL))
	require.Equal(t, "https://localhost", custom.String())
	require.Equal(t, "Amazon S3 in eu-west-1", Server{Region: "eu-west-1"}.String())

	ids := map[string]bool{custom.ID(): true}
	for _, other := range []Server{
		{Region: "eu-west-1"},
		{Region: "cn-north-1"},
		serverOf("https://localhost"),
		serverOf("https://localhost:1/gateway"),
	} {
		require.NotContains(t, ids, other.ID(), other)
		ids[other.ID()] = true
	}
}

func TestServerOnLoopbackIsRecognized(t *testing.T) {
	for url, want := range map[string]bool{
		"http://localhost:9000": true, "http://127.0.0.2": true, "https://[::1]:9000/a": true,
		"": false, ":": false, "http://localhost.test": false, "http://192.0.2.1": false,
	} {
		require.Equal(t, want, Server{URL: url}.IsLoopback(), url)
	}
}

func TestThroughSendsRequestsToTheOtherAddress(t *testing.T) {
	for want, server := range map[string]Server{
		"http://localhost:2/bucket/p/a":  {URL: "http://localhost:2", Region: "auto", PathStyle: true},
		"https://bucket.localhost:2/p/a": {URL: "https://localhost:2", Region: "us-west-2"},
	} {
		b, recorder := openRecorded(t, "AWS_USE_FIPS_ENDPOINT", "true")
		other := b.Through(server)
		_, _ = other.Get(WithoutRetries(t.Context()), "a", Range{Length: 1})
		require.Equal(t, want, recorder.last.URL.String())
		require.Contains(t, recorder.last.Header.Get("Authorization"), "/"+server.Region+"/s3/")
		require.Equal(t, b.Location(), other.Location())
		require.Equal(t, "https://localhost:1", b.Server().URL)
	}

	b, _ := openRecorded(t)
	withoutURL := Server{Region: "us-west-2"}
	require.Equal(t, withoutURL, b.Through(withoutURL).(Remote).Server())
}

func TestThroughKeepsASessionTokenFromPlainHTTP(t *testing.T) {
	b, recorder := openRecorded(t, "AWS_SESSION_TOKEN", "token")
	plain := b.Through(Server{URL: "http://localhost:2", Region: "auto", PathStyle: true})
	_, err := plain.Get(WithRetryLimit(t.Context(), 0), "a", Range{Length: 1})
	require.ErrorContains(t, err, "lacks TLS")
	require.NotErrorIs(t, err, ErrUnavailable)
	require.Nil(t, recorder.last)
}
