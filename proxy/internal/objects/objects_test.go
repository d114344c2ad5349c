package objects_test

import (
	"bytes"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/seaweed"
	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/proxy/internal/objects"
)

type store struct {
	objects.Store
	t *testing.T
}

func open(t *testing.T, location string) store {
	s, err := objects.Open(t.Context(), location)
	require.NoError(t, err)
	t.Cleanup(s.Close)
	return store{s, t}
}

func (s store) put(name string, content []byte) error {
	return s.Put(s.t.Context(), name, io.NewSectionReader(bytes.NewReader(content), 0, int64(len(content))))
}

func (s store) get(name string) ([]byte, error) {
	return s.Get(s.t.Context(), name, objects.Range{Length: 64 << 20})
}

func (s store) list(dir string) (names []string) {
	require.NoError(s.t, s.List(s.t.Context(), dir, func(o objects.Object) { names = append(names, o.Name) }))
	return names
}

// checkContract tests the methods of an empty store. It stores and reads one object with content, and then lists
// and deletes count empty ones.
func (s store) checkContract(count int, content []byte) {
	t := s.t
	_, err := s.get(objects.Manifest)
	require.ErrorIs(t, err, objects.ErrMissingStore)
	require.NoError(t, s.put(objects.Manifest, content))
	stored, err := s.get(objects.Manifest)
	require.NoError(t, err)
	require.True(t, bytes.Equal(content, stored))
	for offset, want := range map[int][]byte{1: content[1:4], len(content) - 1: content[len(content)-1:], len(content): nil} {
		part, err := s.Get(t.Context(), objects.Manifest, objects.Range{Offset: int64(offset), Length: 3})
		require.NoError(t, err)
		require.Equal(t, string(want), string(part))
	}

	var transferred atomic.Int64
	observed := objects.WithTransferObserver(t.Context(), func(bytes int64) { transferred.Add(bytes) })
	require.NoError(t, s.Put(observed, objects.Manifest, io.NewSectionReader(bytes.NewReader(content), 0, int64(len(content)))))
	_, err = s.Get(observed, objects.Manifest, objects.Range{Length: 3})
	require.NoError(t, err)
	require.EqualValues(t, len(content)+3, transferred.Load())

	const dir = "data/a%2Fb+c@d&e=f:$~!0" // every character that a key can have
	var names []string
	for i := range count {
		names = append(names, fmt.Sprintf("%s/%d/%d", dir, i%3, i))
		require.NoError(t, s.put(names[i], nil))
	}
	require.NoError(t, s.put(dir+"1/other", nil)) // in another directory, whose name begins with dir
	require.ElementsMatch(t, names, s.list(dir))
	require.NoError(t, s.Delete(t.Context(), append(names, "data/absent")))
	require.Empty(t, s.list(dir))
	require.Equal(t, []string{dir + "1/other"}, s.list("data"))
	_, err = s.get(names[0])
	require.ErrorIs(t, err, objects.ErrNotFound)
}

func TestDirectoryMeetsTheContract(t *testing.T) {
	open(t, filepath.Join(t.TempDir(), "new", "store")).checkContract(5, []byte("content"))
}

// serveS3 makes handler the endpoint, with a certificate from a private CA.
func serveS3(t *testing.T, handler http.HandlerFunc) {
	server := httptest.NewUnstartedServer(handler)
	server.EnableHTTP2 = true
	server.StartTLS()
	t.Cleanup(server.Close)
	bundle := filepath.Join(t.TempDir(), "ca.pem")
	require.NoError(t, os.WriteFile(bundle, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw}), 0o600))
	for _, variable := range new(seaweed.Server).Env(server.URL) {
		name, value, _ := strings.Cut(variable, "=")
		t.Setenv(name, value)
	}
	t.Setenv("AWS_CA_BUNDLE", bundle)
	t.Setenv("AWS_EC2_METADATA_DISABLED", "true")
}

func TestBucketMeetsTheContract(t *testing.T) {
	testsize.Full(t, "starts SeaweedFS")
	server, err := seaweed.Start(t.Context(), t.TempDir())
	if errors.Is(err, exec.ErrNotFound) {
		t.Skip(err)
	}
	require.NoError(t, err)
	t.Cleanup(server.Stop)
	target, _ := url.Parse(server.URL)
	var rejectBatches atomic.Bool
	var parts atomic.Int64
	serveS3(t, func(w http.ResponseWriter, r *http.Request) {
		// Some compatible servers reject each of these.
		assert.NotRegexp(t, `(?i)checksum|trailer|accept-encoding|amz-sdk|expect|x-id`, fmt.Sprint(r.URL, r.Header))
		if r.Method == http.MethodPut || r.URL.Query().Has("delete") {
			assert.NotEmpty(t, r.Header.Get("Content-MD5"))
		}
		if r.Method == http.MethodDelete {
			assert.True(t, rejectBatches.Load(), "the server has not accepted a batch")
		}
		if r.URL.Query().Has("partNumber") {
			parts.Add(1)
		}
		if r.URL.Query().Has("delete") && rejectBatches.Load() {
			w.WriteHeader(http.StatusNotImplemented)
			return
		}
		httputil.NewSingleHostReverseProxy(target).ServeHTTP(w, r)
	})
	// 1,100 objects need two requests to list or to delete, and 35 MiB are uploaded in parts.
	open(t, "s3://"+server.Bucket+"/large/").checkContract(1100, bytes.Repeat([]byte("content"), 5<<20))
	require.Greater(t, parts.Load(), int64(1))
	// Some compatible servers can only delete one object at a time.
	rejectBatches.Store(true)
	open(t, "s3://"+server.Bucket).checkContract(5, []byte("content"))
}

func TestBucketDistrustsOddResponses(t *testing.T) {
	serveS3(t, func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case "/bucket/redirected":
			http.Redirect(w, r, "/login", http.StatusFound)
		case "/bucket/denied":
			w.WriteHeader(http.StatusForbidden)
		case "/bucket/unranged":
			fmt.Fprint(w, "content")
		}
	})
	s := open(t, "s3://bucket")
	require.ErrorContains(t, s.put("redirected", nil), "302")
	require.NotErrorIs(t, s.put("denied", nil), objects.ErrUnavailable)
	once := objects.WithRetryLimit(t.Context(), 0)
	require.ErrorIs(t, s.List(once, "data", nil), objects.ErrUnavailable, "an empty body is not an empty listing")
	part, err := s.Get(t.Context(), "unranged", objects.Range{Offset: 1, Length: 2})
	require.NoError(t, err)
	require.Equal(t, "on", string(part))
}

// Every request fails once before it succeeds.
func TestBucketRetriesWhatIsNotKnownToBePermanent(t *testing.T) {
	status := func(code int) http.HandlerFunc {
		return func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(code) }
	}
	failures := map[string]http.HandlerFunc{
		"408": status(408), "409": status(409), "429": status(429), "503": status(503), "522": status(522),
		"cut": func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Length", "7")
			fmt.Fprint(w, "con")
		},
	}
	var failed sync.Map
	serveS3(t, func(w http.ResponseWriter, r *http.Request) {
		if _, hasFailed := failed.LoadOrStore(r.URL.Path, true); !hasFailed {
			failures[path.Base(r.URL.Path)](w, r)
			return
		}
		fmt.Fprint(w, "content")
	})
	s := open(t, "s3://bucket")
	for name := range failures {
		content, err := s.Get(t.Context(), name, objects.Range{Length: 7})
		require.NoError(t, err, name)
		require.Equal(t, "content", string(content), name)
	}
}

func TestBucketWithoutCredentialsFailsAtOnce(t *testing.T) {
	serveS3(t, func(http.ResponseWriter, *http.Request) {})
	t.Setenv("AWS_ACCESS_KEY_ID", "")
	t.Setenv("HOME", t.TempDir())
	_, err := open(t, "s3://bucket").get(objects.Manifest)
	require.ErrorContains(t, err, "credentials")
	require.NotErrorIs(t, err, objects.ErrUnavailable)
}

func TestOpenRejectsOtherURLs(t *testing.T) {
	for _, location := range []string{"gs://bucket", "s3://", "s3:/bucket", "s3://id:secret@bucket", "s3://host:9000/bucket", "s3://bucket?endpoint=x"} {
		_, err := objects.Open(t.Context(), location)
		require.ErrorContains(t, err, "AWS_ENDPOINT_URL")
		require.NotContains(t, err.Error(), "secret")
	}
}
