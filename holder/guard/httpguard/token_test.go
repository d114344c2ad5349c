package httpguard_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder/guard"
	"github.com/leasenode/leasenode/holder/guard/httpguard"
	"github.com/leasenode/leasenode/holder/guard/internal/guardtest"
	"github.com/leasenode/leasenode/lease"
)

// data is the state that all instances of the service share.
type data struct {
	guard       *guardtest.Memory
	values      sync.Map // by key
	beforeWrite sync.Map // hooks, by request ID
}

func (d *data) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	key := r.URL.Query().Get("key")
	if r.Method == http.MethodGet {
		value, _ := d.values.LoadOrStore(key, "")
		_, _ = io.WriteString(w, value.(string))
		return
	}
	token, err := httpguard.TokenOf(r.Header)
	if err == nil {
		err = token.ValidateFor(key)
	}
	if err == nil {
		err = d.guard.Do(r.Context(), token, func(context.Context) error { return d.put(key, r) })
	}
	if err != nil {
		httpguard.WriteError(w, err)
	}
}

func (d *data) put(key string, r *http.Request) error {
	value, err := io.ReadAll(r.Body)
	if err != nil {
		return err
	}
	if beforeWrite, ok := d.beforeWrite.Load(r.Header.Get("Between")); ok {
		beforeWrite.(func())()
	}
	d.values.Store(key, string(value))
	return nil
}

// instance is an instance of the service, and a client of it.
type instance struct {
	*httptest.Server
	data *data
}

func (i instance) Write(ctx context.Context, w guardtest.Write) error {
	if err := w.Token.Validate(); err != nil {
		return err
	}
	id := fmt.Sprintf("%p", &w)
	i.data.beforeWrite.Store(id, w.BeforeWrite)
	defer i.data.beforeWrite.Delete(id)
	r, err := http.NewRequestWithContext(ctx, http.MethodPut, i.URL+"?key="+url.QueryEscape(w.Token.Key), strings.NewReader(w.Value))
	if err != nil {
		return err
	}
	r.Header.Set("Between", id)
	httpguard.SetToken(r.Header, w.Token)
	_, err = i.do(r)
	return err
}

func (i instance) Read(ctx context.Context, key string) (string, error) {
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, i.URL+"?key="+url.QueryEscape(key), nil)
	if err != nil {
		return "", err
	}
	return i.do(r)
}

func (i instance) do(r *http.Request) (string, error) {
	response, err := i.Client().Do(r)
	if err != nil {
		return "", err
	}
	defer response.Body.Close()
	if err := httpguard.ErrorOf(response); err != nil {
		return "", err
	}
	body, err := io.ReadAll(response.Body)
	if err == nil && response.StatusCode != http.StatusOK {
		err = fmt.Errorf("%s: %s", response.Status, body)
	}
	return string(body), err
}

func (i instance) Close() error {
	i.Server.Close()
	return nil
}

func TestConformance(t *testing.T) {
	d := &data{guard: guardtest.NewMemory()}
	subject := guardtest.Subject{Open: func(context.Context) (guardtest.Resource, error) {
		return instance{httptest.NewServer(d), d}, nil
	}}
	for _, failure := range guardtest.Run(t.Context(), subject) {
		t.Errorf("%s: %v", failure.Check, failure.Err)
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
	d := &data{guard: guardtest.NewMemory()}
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
		d.values.Store("orders/7", "before")
		r := httptest.NewRequest(http.MethodPut, "/?key=orders%2F7", strings.NewReader("after"))
		r.Header = c.header
		w := httptest.NewRecorder()
		d.ServeHTTP(w, r)
		value, _ := d.values.Load("orders/7")
		if w.Code != c.code || !strings.Contains(w.Body.String(), c.want) || (value == "after") != (c.code == 200) {
			t.Errorf("PUT with %v = %d %s, value %v, want %d with %q and a write only on success", c.header, w.Code, w.Body, value, c.code, c.want)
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
