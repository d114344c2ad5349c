package service

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"path"
	"regexp"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/leasenode/leasenode/internal/base/httponce"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
)

const (
	// requestTimeout is longer than a fault. A paused replica should find its requests still open when it
	// resumes, so that it executes them late.
	requestTimeout   = 45 * time.Second
	maxResponseBytes = 16 << 20
	// maxRedirects limits the redirects that one request follows.
	maxRedirects = 10
	// noValue is the Value of a request that reads. Appended values start at 1.
	noValue = 0
)

// API says how to append to a key of the service, and how to read it. Append and Read are templates of the form
// "METHOD PATH [BODY]", such as "POST /tenants/{key}/notes". Headers are "NAME: VALUE". All can contain {key}
// and {value}.
type API struct {
	Append, Read string
	Headers      []string
	// Adapter, if set, replaces Append and Read for a service with another protocol. It is the command of an HTTP
	// server that translates "POST /REPLICA/KEY" to an append, and "GET /REPLICA/KEY" to a read.
	Adapter string
}

// Validate returns an error that names the flag at fault.
func (a API) Validate() error {
	request := regexp.MustCompile(`^[A-Z]+ /`)
	headers := strings.Join(a.Headers, "")
	for flag, template := range map[string]string{"--append": a.Append, "--read": a.Read} {
		if a.Adapter != "" && template != "" {
			return fmt.Errorf("--adapter and %s are mutually exclusive", flag)
		}
		hasKey := strings.Contains(template+headers, "{key}")
		valid := request.MatchString(template) && hasKey
		if a.Adapter == "" && !valid {
			return fmt.Errorf("%s is %q: it must be 'METHOD /PATH [BODY]', with {key} there or in --header",
				flag, template)
		}
	}
	return nil
}

// client sends requests to the service, and records them. It never retries, because a repeated append would
// look like a duplicate made by the service. It is safe for concurrent use.
type client struct {
	*Config
	adapter      string // the adapter's address, or ""
	transport    httponce.Transport
	valuePattern *regexp.Regexp // matches a value such as "chaos000000042", and captures its number
	lastValue    atomic.Int64   // the value of the latest append; the first is 1
}

// append appends a new, unique value to a key. With an adapter, c.Append is empty, and the request is fixed.
func (c *client) append(ctx context.Context, to *replica, k *key) history.Request {
	value := int(c.lastValue.Add(1))
	return c.send(ctx, to, k, cmp.Or(c.Append, "POST /{key}"), value)
}

// read reads all values of a key. With an adapter, c.Read is empty, and the request is fixed.
func (c *client) read(ctx context.Context, to *replica, k *key) history.Request {
	return c.send(ctx, to, k, cmp.Or(c.Read, "GET /{key}"), noValue)
}

// send sends one request, and records it with one of these outcomes:
//
//   - OK: the status is 2xx, or 404 for a read, which means that the key has no values.
//   - Unavailable: the request was certainly not executed, so its value must never appear.
//   - Unknown: it may have been executed.
func (c *client) send(ctx context.Context, to *replica, k *key, template string, value int) history.Request {
	r := history.Request{
		Replica: to.name,
		Key:     k.name,
		Lease:   *k.lease.Load(),
		Value:   value,
		Call:    c.Now(),
		Outcome: history.Unknown,
	}

	// The URL begins with "http://REPLICA" or, with an adapter, "http://ADAPTER/REPLICA".
	status, body, err := c.exchange(ctx, path.Join(c.adapter, to.listen), template, r)
	r.Return = c.Now()

	isRead := value == noValue
	switch {
	case err != nil:
		r.Error = err.Error()
		// A refused connection means that nothing was executed, unless the transport says that it may have sent the
		// request before.
		if errors.Is(err, syscall.ECONNREFUSED) && !errors.Is(err, httponce.ErrMaybeExecuted) {
			r.Outcome = history.Unavailable
		}
	case status/100 == 2, isRead && status == http.StatusNotFound:
		r.Outcome = history.OK
		if isRead {
			r.Values = c.parseValues(body)
		}
	default:
		r.Error = fmt.Sprintf("status %d: %.200q", status, body)
		// 4xx and 503 count as the service's promise that it did not execute the request.
		if status/100 == 4 || status == http.StatusServiceUnavailable {
			r.Outcome = history.Unavailable
		}
	}
	c.Recorder.AddRequest(r)
	return r
}

// parseValues returns the values in a response of any format.
func (c *client) parseValues(body []byte) []int {
	var values []int
	for _, match := range c.valuePattern.FindAllSubmatch(body, -1) {
		n, _ := strconv.Atoi(string(match[1])) // cannot fail: the match is nine digits
		values = append(values, n)
	}
	return values
}

// exchange performs the HTTP request for r, and returns the response's status and body.
func (c *client) exchange(ctx context.Context, base, template string, r history.Request) (int, []byte, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	request, err := c.newRequest(ctx, base, template, r)
	if err != nil {
		return 0, nil, err
	}

	checkRedirect := func(next *http.Request, via []*http.Request) error {
		// If a redirect turned an append into a GET, its response would say nothing about the append.
		if next.Method != request.Method || len(via) > maxRedirects {
			return http.ErrUseLastResponse
		}
		return nil
	}
	httpClient := &http.Client{Transport: c, CheckRedirect: checkRedirect}
	response, err := httpClient.Do(request)
	if err != nil {
		return 0, nil, err
	}
	defer response.Body.Close()

	body, err := io.ReadAll(http.MaxBytesReader(nil, response.Body, maxResponseBytes))
	return response.StatusCode, body, err
}

// newRequest fills in a template of the form "METHOD PATH [BODY]" with the key and value of r.
func (c *client) newRequest(ctx context.Context, base, template string, r history.Request) (*http.Request, error) {
	if r.Value != noValue && !strings.Contains(template, "{value}") {
		template += " {value}" // by default, the value is the body
	}
	placeholders := strings.NewReplacer("{key}", r.Key, "{value}", fmt.Sprintf(history.ValueFormat, r.Value))
	method, rest, _ := strings.Cut(placeholders.Replace(template), " ")
	target, body, _ := strings.Cut(rest, " ")
	request, err := http.NewRequestWithContext(ctx, method, "http://"+base+target, strings.NewReader(body))
	if err != nil {
		return nil, err
	}

	request.Header.Set("Content-Type", "text/plain")
	if json.Valid([]byte(body)) {
		request.Header.Set("Content-Type", "application/json")
	}
	for _, header := range c.Headers {
		name, value, _ := strings.Cut(placeholders.Replace(header), ":")
		request.Header.Set(name, strings.TrimSpace(value))
	}
	request.Host = request.Header.Get("Host") // net/http ignores a Host among the headers
	return request, nil
}

// RoundTrip implements [http.RoundTripper] with package httponce, because net/http's own transport may repeat a
// request.
func (c *client) RoundTrip(r *http.Request) (*http.Response, error) {
	return c.transport.Send(r.Context(), r)
}
