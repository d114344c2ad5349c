package httpguard_test

import (
	"errors"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder/guard"
	"github.com/leasenode/leasenode/holder/guard/httpguard"
	"github.com/leasenode/leasenode/lease"
)

// resource is a service with one value, which belongs to the key in the query.
type resource struct {
	newest uint64
	value  string
}

func (d *resource) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	token, err := httpguard.TokenOf(r.Header)
	if err == nil {
		err = token.ValidateFor(r.FormValue("key"))
	}
	if err == nil {
		err = token.CheckAgainst(d.newest)
	}
	if err != nil {
		httpguard.WriteError(w, err)
		return
	}
	d.newest, d.value = token.Epoch, r.FormValue("value")
}

func TestStaleErrorReachesTheClient(t *testing.T) {
	server := httptest.NewServer(&resource{newest: lease.MaxEpoch})
	defer server.Close()
	for _, key := range []string{"orders/7 ", "orders%2F7", "órders/7", strings.Repeat("o", lease.MaxKeyBytes)} {
		r, err := http.NewRequestWithContext(t.Context(), http.MethodPut, server.URL+"?key="+url.QueryEscape(key), nil)
		require.NoError(t, err)
		httpguard.SetToken(r.Header, guard.Token{Key: key, Epoch: lease.MaxEpoch - 1})
		response, err := server.Client().Do(r)
		require.NoError(t, err)
		require.Equal(t, &guard.StaleError{Key: key, Epoch: lease.MaxEpoch - 1, Newest: lease.MaxEpoch}, httpguard.ErrorOf(response))
		require.NoError(t, response.Body.Close())
	}
}

func TestRequestWithoutValidTokenIsRejected(t *testing.T) {
	validHeader := http.Header{}
	httpguard.SetToken(validHeader, guard.Token{Key: "orders/7", Epoch: 3})
	withHeader := func(name string, values ...string) http.Header {
		h := maps.Clone(validHeader)
		h[name] = values
		return h
	}
	d := &resource{}
	for _, c := range []struct {
		header http.Header
		code   int
		want   string
	}{
		{withHeader(httpguard.KeyHeader), 400, httpguard.KeyHeader},
		{withHeader(httpguard.KeyHeader, "orders/7", "orders/7"), 400, httpguard.KeyHeader},
		{withHeader(httpguard.KeyHeader, "orders/8"), 400, `"orders/7"`},
		{withHeader(httpguard.KeyHeader, "%"), 400, httpguard.KeyHeader},
		{withHeader(httpguard.EpochHeader), 400, httpguard.EpochHeader},
		{withHeader(httpguard.EpochHeader, "-1"), 400, httpguard.EpochHeader},
		{withHeader(httpguard.EpochHeader, "0"), 400, "epoch"},
		{withHeader(httpguard.EpochHeader, "9223372036854775808"), 400, "epoch"},
		{validHeader, 200, ""},
		{withHeader(httpguard.EpochHeader, "2"), 412, "new owner"},
	} {
		d.value = "before"
		r := httptest.NewRequest(http.MethodPut, "/?key=orders%2F7&value=after", nil)
		r.Header = c.header
		w := httptest.NewRecorder()
		d.ServeHTTP(w, r)
		if w.Code != c.code || !strings.Contains(w.Body.String(), c.want) || (d.value == "after") != (c.code == 200) {
			t.Errorf("PUT with %v = %d %s, value %v, want %d with %q and a write only on success", c.header, w.Code, w.Body, d.value, c.code, c.want)
		}
	}
}

func TestTokenHeaderRoundTrip(t *testing.T) {
	for _, key := range []string{"orders/7", " a b ", "100%", "%2F", "ö/日本", "*", "//a", "a?b#c;d=e,f", `"\`, ":a"} {
		h, want := http.Header{}, guard.Token{Key: key, Epoch: lease.MaxEpoch}
		httpguard.SetToken(h, want)
		text := h.Get(httpguard.KeyHeader)
		if got, err := httpguard.TokenOf(h); got != want || err != nil || strings.TrimSpace(text) != text {
			t.Errorf("key %q was encoded as %q and decoded as %+v, %v", key, text, got, err)
		}
	}
}

// FuzzTokenOf checks that every parsed token is valid and survives a round trip.
func FuzzTokenOf(f *testing.F) {
	f.Add("orders/7", "12")
	f.Add("a%20b%25", "9223372036854775807")
	f.Add("ö", "0")
	f.Fuzz(func(t *testing.T, key, epoch string) {
		token, err := httpguard.TokenOf(http.Header{httpguard.KeyHeader: {key}, httpguard.EpochHeader: {epoch}})
		if err != nil {
			return
		}
		require.NoError(t, token.Validate())
		h := http.Header{}
		httpguard.SetToken(h, token)
		if again, err := httpguard.TokenOf(h); again != token || err != nil {
			t.Errorf("round trip of %+v = %+v, %v", token, again, err)
		}
		if text := h.Get(httpguard.KeyHeader); strings.ContainsFunc(text, func(r rune) bool { return r <= ' ' || r > '~' }) {
			t.Errorf("the header %q is not plain text", text)
		}
	})
}

func TestWriteErrorHidesInternalErrors(t *testing.T) {
	w := httptest.NewRecorder()
	httpguard.WriteError(w, errors.New("open /secret: permission denied"))
	require.Equal(t, http.StatusServiceUnavailable, w.Code)
	require.NotContains(t, w.Body.String(), "secret")
}

func TestErrorOfReportsOnlyStaleTokens(t *testing.T) {
	w := httptest.NewRecorder()
	httpguard.WriteError(w, &guard.StaleError{Key: "a b", Epoch: 3, Newest: 5})
	var stale *guard.StaleError
	if !errors.As(httpguard.ErrorOf(w.Result()), &stale) || *stale != (guard.StaleError{Key: "a b", Epoch: 3, Newest: 5}) {
		t.Errorf("ErrorOf = %+v, want the StaleError that was written", stale)
	}
	for _, code := range []int{http.StatusOK, http.StatusPreconditionFailed, http.StatusServiceUnavailable} {
		if err := httpguard.ErrorOf(&http.Response{StatusCode: code}); err != nil {
			t.Errorf("ErrorOf(status %d) = %v, want nil", code, err)
		}
	}
}
