package objects_test

import (
	"bytes"
	"fmt"
	"io"
	"maps"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/proxy/internal/objects"
)

const (
	declaration    = `<?xml version="1.0" encoding="UTF-8"?>` + "\n  "
	multipartBytes = 16<<20 + 1
	lockedSuffix   = ".locked" // such an object cannot be deleted
)

// fakeS3 is a bucket with at most one multipart upload. It is safe for concurrent use.
type fakeS3 struct {
	mu      sync.Mutex
	objects map[string][]byte
	parts   map[string][]byte // nil without an upload
	// faults has the next responses by operation. A request that gets one has no effect.
	faults map[string][]http.HandlerFunc
	// omitsETags is as behind a gateway that removes the header.
	omitsETags bool
	seen       map[string]int
}

func newFakeS3(t *testing.T) (*fakeS3, store) {
	f := &fakeS3{objects: map[string][]byte{}, faults: map[string][]http.HandlerFunc{}, seen: map[string]int{}}
	serveS3(t, f.ServeHTTP)
	return f, open(t, "s3://bucket")
}

func operationOf(r *http.Request) string {
	for _, parameter := range []string{"list-type", "delete", "uploads", "partNumber", "uploadId"} {
		if r.URL.Query().Has(parameter) {
			return r.Method + " " + parameter
		}
	}
	return r.Method
}

func (f *fakeS3) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body)
	f.mu.Lock()
	defer f.mu.Unlock()
	operation := operationOf(r)
	f.seen[operation]++
	if faults := f.faults[operation]; len(faults) > 0 {
		f.faults[operation] = faults[1:]
		faults[0](w, r)
		return
	}
	if !f.omitsETags {
		w.Header().Set("ETag", `"tag"`)
	}
	f.apply(w, r, body)
}

func (f *fakeS3) apply(w http.ResponseWriter, r *http.Request, body []byte) {
	key, query := strings.TrimPrefix(r.URL.Path, "/bucket/"), r.URL.Query()
	if query.Has("uploadId") && (f.parts == nil || query.Get("uploadId") != "1") {
		http.Error(w, "<Error><Code>NoSuchUpload</Code></Error>", http.StatusNotFound)
		return
	}
	switch operationOf(r) {
	case "PUT":
		f.objects[key] = body
	case "GET":
		http.ServeContent(w, r, "", time.Time{}, bytes.NewReader(f.objects[key]))
	case "GET list-type":
		f.listPage(w, query.Get("prefix"), query.Get("continuation-token"))
	case "DELETE":
		if strings.HasSuffix(key, lockedSuffix) {
			w.WriteHeader(http.StatusForbidden)
			return
		}
		delete(f.objects, key)
		w.WriteHeader(http.StatusNoContent)
	case "POST delete":
		fmt.Fprint(w, "<DeleteResult>")
		for _, match := range regexp.MustCompile("<Key>(.*?)</Key>").FindAllSubmatch(body, -1) {
			if strings.HasSuffix(string(match[1]), lockedSuffix) {
				fmt.Fprintf(w, "<Error>%s<Code>AccessDenied</Code></Error>", match[0])
				continue
			}
			delete(f.objects, string(match[1]))
			if !bytes.Contains(body, []byte("<Quiet>true")) {
				fmt.Fprintf(w, "<Deleted>%s</Deleted>", match[0])
			}
		}
		fmt.Fprint(w, "</DeleteResult>")
	case "POST uploads":
		f.parts = map[string][]byte{}
		fmt.Fprint(w, "<InitiateMultipartUploadResult><UploadId>1</UploadId></InitiateMultipartUploadResult>")
	case "PUT partNumber":
		f.parts[query.Get("partNumber")] = body
	case "POST uploadId":
		f.complete(key)
		fmt.Fprint(w, `<CompleteMultipartUploadResult><ETag>"all"</ETag></CompleteMultipartUploadResult>`)
	}
}

// listPage limits a page in bytes, so pages differ in their number of objects.
func (f *fakeS3) listPage(w io.Writer, prefix, after string) {
	var page strings.Builder
	next := "<IsTruncated>false</IsTruncated>"
	for _, key := range slices.Sorted(maps.Keys(f.objects)) {
		if !strings.HasPrefix(key, prefix) || key <= after {
			continue
		}
		if page.Len() > 20_000 {
			next = "<IsTruncated>true</IsTruncated><NextContinuationToken>" + after + "</NextContinuationToken>"
			break
		}
		fmt.Fprintf(&page, "<Contents><Key>%s</Key><Size>%d</Size></Contents>", key, len(f.objects[key]))
		after = key
	}
	fmt.Fprint(w, "<ListBucketResult>", next, page.String(), "</ListBucketResult>")
}

func (f *fakeS3) complete(key string) {
	f.objects[key] = append(f.parts["1"], f.parts["2"]...)
	f.parts = nil
}

func (f *fakeS3) inject(operation string, responses ...http.HandlerFunc) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.faults[operation] = responses
}

func (f *fakeS3) count(operation string) int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.seen[operation]
}

func respond(status int, body string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(status)
		fmt.Fprint(w, body)
	}
}

func TestBucketTakesNoResponseWithoutItsResultForASuccess(t *testing.T) {
	large := make([]byte, multipartBytes)
	put := func(content []byte) func(store) {
		return func(s store) {
			require.NoError(s.t, s.put("data/a", content))
			var sizes []int64
			require.NoError(s.t, s.List(s.t.Context(), "data", func(o objects.Object) { sizes = append(sizes, o.Size) }))
			require.Equal(s.t, []int64{int64(len(content))}, sizes)
		}
	}
	remove := func(s store) {
		require.NoError(s.t, s.Delete(s.t.Context(), []string{"data/a"}))
		require.Empty(s.t, s.list("data"))
	}
	for name, test := range map[string]struct {
		unfinished []string
		check      func(store)
	}{
		"put": {[]string{"PUT"}, put([]byte("new content"))},
		"overwrite": {[]string{"PUT"}, func(s store) {
			require.NoError(s.t, s.put("data/a", []byte("new")))
			content, err := s.get("data/a")
			require.NoError(s.t, err)
			require.EqualValues(s.t, "new", content)
		}},
		"put nothing": {[]string{"PUT", "GET list-type"}, put(nil)},
		"create":      {[]string{"POST uploads"}, put(large)},
		"part":        {[]string{"PUT partNumber"}, put(large)},
		"complete":    {[]string{"POST uploadId"}, put(large)},
		"delete":      {[]string{"POST delete"}, remove},
		"delete one":  {[]string{"POST delete", "DELETE"}, remove},
		"list":        {[]string{"GET list-type"}, func(s store) { require.Len(s.t, s.list("data"), 1) }},
	} {
		for _, body := range []string{"", declaration, declaration + "<Result><IsTruncated>false</IsTruncated>"} {
			t.Run(name, func(t *testing.T) {
				f, s := newFakeS3(t)
				require.NoError(t, s.put("data/a", []byte("old")))
				for _, operation := range test.unfinished {
					f.inject(operation, respond(http.StatusOK, body))
				}
				test.check(s)
			})
		}
	}
}

func TestBucketRetriesAReadThatLacksContent(t *testing.T) {
	partial := func(contentRange, body string) http.HandlerFunc {
		return func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Content-Range", contentRange)
			respond(http.StatusPartialContent, body)(w, r)
		}
	}
	f, s := newFakeS3(t)
	require.NoError(t, s.put("a", []byte("content")))
	for name, response := range map[string]http.HandlerFunc{
		"empty":         respond(http.StatusOK, ""),
		"ends early":    partial("bytes 1-6/7", "on"),
		"another range": partial("bytes 0-5/7", "conten"),
	} {
		f.inject("GET", response)
		part, err := s.Get(t.Context(), "a", objects.Range{Offset: 1, Length: 10})
		require.NoError(t, err, name)
		require.Equal(t, "ontent", string(part), name)
	}

	require.NoError(t, s.put("empty", nil))
	content, err := s.get("empty")
	require.NoError(t, err)
	require.Empty(t, content)
}

// There are several pages, and two batches of deletions.
func TestBucketListsAndDeletesObjectsOfMixedLengthsOrFails(t *testing.T) {
	f, s := newFakeS3(t)
	want := map[string]int64{}
	f.mu.Lock()
	for i := range 1100 {
		name := fmt.Sprint("data/", i, strings.Repeat("n", i*i%211))
		f.objects[name], want[name] = make([]byte, i%7), int64(i%7)
	}
	f.objects["data/5"+lockedSuffix] = nil
	want["data/5"+lockedSuffix] = 0
	f.mu.Unlock()
	listed := map[string]int64{}
	require.NoError(t, s.List(t.Context(), "data", func(o objects.Object) { listed[o.Name] += o.Size }))
	require.Equal(t, want, listed)

	denied := slices.Repeat([]http.HandlerFunc{respond(http.StatusForbidden, "")}, 10)
	err := s.List(t.Context(), "data", func(objects.Object) { f.inject("GET list-type", denied...) })
	require.ErrorContains(t, err, "403", "the first page is not the listing")
	f.inject("GET list-type")

	names := slices.Sorted(maps.Keys(want))
	require.ErrorContains(t, s.Delete(t.Context(), names), "403")
	require.NoError(t, s.Delete(t.Context(), slices.DeleteFunc(names, func(name string) bool {
		return strings.HasSuffix(name, lockedSuffix)
	})))
	require.Equal(t, []string{"data/5" + lockedSuffix}, s.list("data"))
}

func TestBucketThatIsNotFoundFailsADeletion(t *testing.T) {
	f, s := newFakeS3(t)
	for _, operation := range []string{"POST delete", "DELETE", "GET list-type"} {
		f.inject(operation, respond(http.StatusNotFound, "<Error><Code>NoSuchBucket</Code></Error>"))
	}
	require.ErrorContains(t, s.Delete(objects.WithoutRetries(t.Context()), []string{"a"}), "NoSuchBucket")
}

func TestBucketListsOnlyAfterAResponseWithoutItsResult(t *testing.T) {
	f, s := newFakeS3(t)
	require.NoError(t, s.put("a", nil))
	require.NoError(t, s.Delete(t.Context(), []string{"a", "absent"}))
	require.Zero(t, f.count("GET list-type")+f.count("DELETE"))

	f.mu.Lock()
	f.omitsETags = true
	f.mu.Unlock()
	require.NoError(t, s.put("a", []byte("content")))
	require.Positive(t, f.count("GET list-type")) // a request that stalls is sent again
}

// The response to the first completion is lost, and its object replaces a truncated one only during the third.
func TestBucketCompletesAnUploadOnlyOnce(t *testing.T) {
	f, s := newFakeS3(t)
	require.NoError(t, s.put("large", []byte("truncated")))
	gone := respond(http.StatusNotFound, "<Error><Code>NoSuchUpload</Code></Error>")
	f.inject("POST uploadId", respond(http.StatusBadGateway, ""), gone, func(w http.ResponseWriter, r *http.Request) {
		f.complete("large")
		gone(w, r)
	})
	require.NoError(t, s.put("large", make([]byte, multipartBytes)))
	require.GreaterOrEqual(t, f.count("POST uploadId"), 3) // a request that stalls is sent again
}
