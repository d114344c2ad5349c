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
	// requestTimeout outlasts a fault, because a paused replica would drop the request of a client that has left.
	requestTimeout   = 45 * time.Second
	maxResponseBytes = 16 << 20
)

// API says how to reach the values of a key. Append and Read are "METHOD PATH [BODY]", and Headers are
// "NAME: VALUE". All can contain {key} and {value}.
type API struct {
	Append, Read string
	Headers      []string
	// Adapter is the command of an HTTP server that replaces Append and Read.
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
		if a.Adapter == "" && !(request.MatchString(template) && strings.Contains(template+headers, "{key}")) {
			return fmt.Errorf("%s is %q: it must be 'METHOD /PATH [BODY]', with {key} there or in --header", flag, template)
		}
	}
	return nil
}

// client sends requests at most once, and records them. It is safe for concurrent use.
type client struct {
	*Config
	adapter   string // its address, if there is one
	transport httponce.Transport
	values    *regexp.Regexp
	lastValue atomic.Int64
}

func (c *client) append(ctx context.Context, to *replica, k *key) history.Request {
	return c.send(ctx, to, k, cmp.Or(c.Append, "POST /{key}"), int(c.lastValue.Add(1)))
}

func (c *client) read(ctx context.Context, to *replica, k *key) history.Request {
	return c.send(ctx, to, k, cmp.Or(c.Read, "GET /{key}"), 0)
}

func (c *client) send(ctx context.Context, to *replica, k *key, template string, value int) history.Request {
	r := history.Request{Replica: to.name, Key: k.name, Lease: *k.lease.Load(), Value: value, Call: c.Now(), Outcome: history.Unknown}
	status, body, err := c.exchange(ctx, path.Join(c.adapter, to.listen), template, r)
	switch r.Return = c.Now(); {
	case err != nil:
		r.Error = err.Error()
		if errors.Is(err, syscall.ECONNREFUSED) && !errors.Is(err, httponce.ErrMaybeExecuted) {
			r.Outcome = history.Unavailable
		}
	case status/100 == 2, status == http.StatusNotFound && value == 0:
		r.Outcome = history.OK
		if value == 0 {
			for _, match := range c.values.FindAllSubmatch(body, -1) {
				n, _ := strconv.Atoi(string(match[1])) // six digits
				r.Values = append(r.Values, n)
			}
		}
	default:
		r.Error = fmt.Sprintf("status %d: %.200q", status, body)
		if status/100 == 4 || status == http.StatusServiceUnavailable {
			r.Outcome = history.Unavailable
		}
	}
	c.Recorder.AddRequest(r)
	return r
}

func (c *client) exchange(ctx context.Context, base, template string, r history.Request) (status int, _ []byte, _ error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	if r.Value != 0 && !strings.Contains(template, "{value}") {
		template += " {value}"
	}
	expand := strings.NewReplacer("{key}", r.Key, "{value}", fmt.Sprintf(history.ValueFormat, r.Value)).Replace
	parts := append(strings.SplitN(expand(template), " ", 3), "")
	request, err := http.NewRequestWithContext(ctx, parts[0], "http://"+base+parts[1], strings.NewReader(parts[2]))
	if err != nil {
		return 0, nil, err
	}
	request.Header.Set("Content-Type", "text/plain")
	if json.Valid([]byte(parts[2])) {
		request.Header.Set("Content-Type", "application/json")
	}
	for _, header := range c.Headers {
		name, value, _ := strings.Cut(expand(header), ":")
		request.Header.Set(name, strings.TrimSpace(value))
	}
	request.Host = request.Header.Get("Host")
	response, err := (&http.Client{Transport: c, CheckRedirect: func(next *http.Request, via []*http.Request) error {
		if next.Method != request.Method || len(via) > 10 { // a GET would say nothing about the append
			return http.ErrUseLastResponse
		}
		return nil
	}}).Do(request)
	if err != nil {
		return 0, nil, err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(http.MaxBytesReader(nil, response.Body, maxResponseBytes))
	return response.StatusCode, body, err
}

// RoundTrip implements [http.RoundTripper].
func (c *client) RoundTrip(r *http.Request) (*http.Response, error) {
	return c.transport.Send(r.Context(), r)
}
