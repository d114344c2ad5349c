package interfaces

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strconv"

	"github.com/leasenode/leasenode/bench/internal/proc"
	"github.com/leasenode/leasenode/lease"
)

// httpAPI calls one node with net/http, in this process.
type httpAPI struct {
	client *http.Client
	url    string
}

// httpResponse has the fields that the driver reads, of all responses.
type httpResponse struct {
	Epoch                    uint64 `json:",string"`
	Leases, Entries, Records []struct{ Key string }
	NextPageToken            string `json:"next_page_token"`
	Synced                   bool
}

func openHTTP(addr string) *driver {
	api := httpAPI{client: &http.Client{Transport: &http.Transport{}}, url: "http://" + addr + "/v1/"}
	w := &writer{
		acquire: func(ctx context.Context, key string) (uint64, error) {
			response, err := api.post(ctx, "acquire", map[string]any{"key": key, "owner": owner, "ttl_ms": ttl.Milliseconds()})
			return response.Epoch, err
		},
		renew: func(ctx context.Context, key string, epoch uint64) error {
			_, err := api.post(ctx, "renew", map[string]any{
				"key": key, "owner": owner, "ttl_ms": ttl.Milliseconds(), "epoch": strconv.FormatUint(epoch, 10),
			})
			return err
		},
	}
	return &driver{
		name:  "HTTP",
		cpu:   proc.OwnCPU,
		close: func() error { api.client.CloseIdleConnections(); return nil },
		calls: map[operation]call{
			acquire: w.acquireAll,
			renew:   w.renewAll,
			list:    api.pages("leases"),
			history: api.pages("history"),
			watch:   api.watch,
		},
	}
}

// open sends a request, and returns the body of a successful response.
func (a httpAPI) open(ctx context.Context, method, path string, body []byte) (io.ReadCloser, error) {
	request, err := http.NewRequestWithContext(ctx, method, a.url+path, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	response, err := a.client.Do(request)
	if err != nil {
		return nil, err
	}
	if response.StatusCode != http.StatusOK {
		defer func() { _ = response.Body.Close() }()
		text, _ := io.ReadAll(response.Body)
		return nil, fmt.Errorf("%s: %s", response.Status, text)
	}
	return response.Body, nil
}

func (a httpAPI) call(ctx context.Context, method, path string, body []byte) (response httpResponse, _ error) {
	stream, err := a.open(ctx, method, path, body)
	if err != nil {
		return response, err
	}
	defer func() { _ = stream.Close() }()
	text, err := io.ReadAll(stream)
	if err == nil {
		err = json.Unmarshal(text, &response)
	}
	return response, err
}

func (a httpAPI) post(ctx context.Context, path string, fields map[string]any) (httpResponse, error) {
	body, err := json.Marshal(fields)
	if err != nil {
		return httpResponse{}, err
	}
	return a.call(ctx, http.MethodPost, path, body)
}

func (a httpAPI) pages(path string) call {
	return paged(func(ctx context.Context, prefix, token string) (int, string, error) {
		query := url.Values{"prefix": {prefix}, "page_size": {strconv.Itoa(lease.MaxPageSize)}, "page_token": {token}}
		page, err := a.call(ctx, http.MethodGet, path+"?"+query.Encode(), nil)
		return len(page.Leases) + len(page.Entries), page.NextPageToken, err
	})
}

func (a httpAPI) watch(ctx context.Context, j job) (n int, _ error) {
	stream, err := a.open(ctx, http.MethodGet, "watch?sync=true&prefix="+url.QueryEscape(j.prefix), nil)
	if err != nil {
		return 0, err
	}
	defer func() { _ = stream.Close() }()
	lines := bufio.NewReader(stream)
	for {
		line, err := lines.ReadBytes('\n')
		if err != nil {
			return n, err
		}
		data, isData := bytes.CutPrefix(line, []byte("data:"))
		if !isData {
			continue
		}
		var message httpResponse
		err = json.Unmarshal(data, &message)
		n += len(message.Records)
		if err != nil || message.Synced {
			return n, err
		}
	}
}
