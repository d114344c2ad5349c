package objects_test

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/proxy/internal/objects"
)

// secret is in the token and the URL with which a role gets its credentials.
const secret = "s3cr3t"

// provider issues the credentials of a role, with the keys KEY1, KEY2 and so on.
type provider struct {
	fault  atomic.Pointer[http.HandlerFunc] // the next response
	issued atomic.Int64
}

// providers returns the format of the credentials from each kind of provider, as on EKS and on ECS.
func providers() map[string]string {
	return map[string]string{
		"sts": `<AssumeRoleWithWebIdentityResponse><AssumeRoleWithWebIdentityResult><Credentials>
			<AccessKeyId>KEY%d</AccessKeyId><SecretAccessKey>a</SecretAccessKey><SessionToken>b</SessionToken>
			<Expiration>%s</Expiration></Credentials></AssumeRoleWithWebIdentityResult></AssumeRoleWithWebIdentityResponse>`,
		"container": `{"AccessKeyId": "KEY%d", "SecretAccessKey": "a", "Token": "b", "Expiration": "%s"}`,
	}
}

// useProvider makes a new provider the only source of credentials. Call it after serveS3.
func useProvider(t *testing.T, kind string, lifetime time.Duration) *provider {
	p := new(provider)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		if fault := p.fault.Swap(nil); fault != nil {
			(*fault)(w, r)
			return
		}
		fmt.Fprintf(w, providers()[kind], p.issued.Add(1), time.Now().Add(lifetime).UTC().Format(time.RFC3339))
	}))
	t.Cleanup(server.Close)
	token := filepath.Join(withoutCredentials(t), "token")
	if kind == "container" {
		t.Setenv("AWS_CONTAINER_CREDENTIALS_FULL_URI", server.URL+"/"+secret)
		return p
	}
	require.NoError(t, os.WriteFile(token, []byte(secret), 0o600))
	t.Setenv("AWS_WEB_IDENTITY_TOKEN_FILE", token)
	t.Setenv("AWS_ROLE_ARN", "arn:aws:iam::000000000000:role/test")
	t.Setenv("AWS_ENDPOINT_URL_STS", server.URL)
	return p
}

// withoutCredentials removes every source of credentials, and returns the directory of the file "config".
func withoutCredentials(t *testing.T) (dir string) {
	dir = t.TempDir()
	for _, name := range []string{
		"AWS_ACCESS_KEY_ID", "AWS_PROFILE", "AWS_WEB_IDENTITY_TOKEN_FILE",
		"AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", "AWS_CONTAINER_CREDENTIALS_FULL_URI",
	} {
		t.Setenv(name, "")
	}
	t.Setenv("AWS_CONFIG_FILE", filepath.Join(dir, "config"))
	t.Setenv("AWS_SHARED_CREDENTIALS_FILE", filepath.Join(dir, "credentials"))
	return dir
}

func acceptPuts(w http.ResponseWriter, _ *http.Request) { w.Header().Set("ETag", `"tag"`) }

func rejectAsExpired(w http.ResponseWriter, _ *http.Request) {
	http.Error(w, "<Error><Code>ExpiredToken</Code></Error>", http.StatusBadRequest)
}

func TestCredentialsAreRefreshedAfterARequestThatHangs(t *testing.T) {
	testsize.Full(t, "waits for a timeout")
	serveS3(t, acceptPuts)
	hang := http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		select {
		case <-r.Context().Done():
		case <-t.Context().Done():
		}
	})
	var puts errgroup.Group
	for kind := range providers() {
		p := useProvider(t, kind, 30*time.Second) // so short that each request waits for new credentials
		s := open(t, "s3://bucket")
		require.NoError(t, s.put("a", nil))
		p.fault.Store(&hang)
		ctx := objects.WithRetryLimit(t.Context(), 30*time.Second)
		puts.Go(func() error { return s.Put(ctx, "a", io.NewSectionReader(strings.NewReader(""), 0, 0)) })
	}
	require.NoError(t, puts.Wait())
}

func TestCredentialsThatTheServerCallsExpiredAreRefreshed(t *testing.T) {
	serveS3(t, func(w http.ResponseWriter, r *http.Request) {
		if strings.Contains(r.Header.Get("Authorization"), "=KEY1/") {
			rejectAsExpired(w, r)
		} else {
			acceptPuts(w, r)
		}
	})
	for kind := range providers() {
		p := useProvider(t, kind, time.Hour)
		require.NoError(t, open(t, "s3://bucket").put("a", nil), kind)
		require.EqualValues(t, 2, p.issued.Load(), kind)
	}
}

func TestCredentialsThatAreStaticAndExpiredFailAtOnce(t *testing.T) {
	serveS3(t, rejectAsExpired)
	_, err := open(t, "s3://bucket").Get(objects.WithRetryLimit(t.Context(), polltest.Limit()), "a", objects.Range{Length: 1})
	require.ErrorContains(t, err, "ExpiredToken")
	require.NotErrorIs(t, err, objects.ErrUnavailable)
}

func TestCredentialsThatCannotBeRefreshedAreReportedWithoutSecrets(t *testing.T) {
	serveS3(t, acceptPuts)
	for want, fault := range map[string]http.HandlerFunc{
		"Throttling|status 400": respond(http.StatusBadRequest,
			"<ErrorResponse><Error><Code>Throttling</Code><Message>"+secret+"</Message></Error></ErrorResponse>"),
		"malformed HTTP": func(w http.ResponseWriter, _ *http.Request) {
			conn, _, _ := http.NewResponseController(w).Hijack()
			fmt.Fprint(conn, "?\r\n")
			_ = conn.Close()
		},
	} {
		for kind := range providers() {
			p := useProvider(t, kind, 4*time.Minute) // within the time in which the SDK refreshes early
			reports := make(chan error, 1)
			opened, err := objects.Open(objects.WithRefreshObserver(t.Context(), func(err error) { reports <- err }), "s3://bucket")
			require.NoError(t, err)
			t.Cleanup(opened.Close)
			s := store{opened, t}
			require.NoError(t, s.put("a", nil))
			require.Empty(t, reports)

			var always http.HandlerFunc
			always = func(w http.ResponseWriter, r *http.Request) {
				p.fault.Store(&always)
				fault(w, r)
			}
			p.fault.Store(&always)
			require.NoError(t, s.put("a", nil), "the former credentials still work")
			select {
			case err = <-reports:
			case <-time.After(polltest.Limit()):
			}
			require.Regexp(t, want, err)
			require.NotContains(t, err.Error(), secret)
		}
	}
}

func TestCredentialsOfAProcessAreNotQuoted(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("needs sh")
	}
	serveS3(t, acceptPuts)
	profile := "[default]\ncredential_process = echo SecretAccessKey=" + secret + "\n"
	require.NoError(t, os.WriteFile(filepath.Join(withoutCredentials(t), "config"), []byte(profile), 0o600))
	err := open(t, "s3://bucket").put("a", nil)
	require.ErrorContains(t, err, "credential_process")
	require.NotContains(t, err.Error(), secret)
}
