package tenants

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/gorilla/websocket"

	"github.com/leasenode/leasenode/bench/internal/sqliteapp"
)

// This file has the requests that the benchmark sends to a service. get() and send() go directly to a proxy, and report
// who served them. wait(), stream() and chat() go through the load balancer to the test application, app.js.

const (
	// stallTimeout is how late a response can be before it counts as failed. It is longer than a proxy waits for a
	// tenant's requests before it moves the tenant, so a request that is held up by a move only counts as slow.
	stallTimeout = 20 * time.Second
	streamEvents = 60 // app.js sends ten a second
)

var errTruncated = errors.New("an incomplete response ended cleanly")

func path(tenant int) string { return fmt.Sprintf("/tenants/%d/", tenant) }

// owner identifies who served a request: the application's process ID, the epoch of the tenant's lease, and the
// number of rows in the tenant's database. epoch is 0 without a lease, and rows is 0 without a database.
type owner struct {
	pid, epoch, rows int
	lateness         time.Duration // of its alarm, only from sqliteapp
}

// get sends a short request directly to a proxy.
func (s *service) get(ctx context.Context, proxy int, path string) (owner, error) {
	return s.send(ctx, http.MethodGet, "http://"+s.addrs[proxy]+path)
}

func (s *service) send(ctx context.Context, method, url string) (owner, error) {
	request, err := http.NewRequestWithContext(ctx, method, url, nil)
	if err != nil {
		return owner{}, err
	}
	return readOwner(s.client.Do(request))
}

// readOwner parses a response whose body is "PID EPOCH". Its arguments are the two results of [http.Client.Do].
func readOwner(response *http.Response, requestErr error) (o owner, err error) {
	if requestErr != nil {
		return o, requestErr
	}
	defer func() { _ = response.Body.Close() }()
	if response.StatusCode != http.StatusOK {
		body, _ := io.ReadAll(response.Body)
		return o, fmt.Errorf("%s: %q", response.Status, body)
	}
	if _, err := fmt.Fscanf(response.Body, "%d %d", &o.pid, &o.epoch); err != nil {
		return o, fmt.Errorf("unexpected response: %w", err)
	}
	if rows := response.Header.Get(sqliteapp.RowsHeader); rows != "" {
		o.rows, err = strconv.Atoi(rows)
	}
	if lateness := response.Header.Get(sqliteapp.LatenessHeader); lateness != "" && err == nil {
		o.lateness, err = time.ParseDuration(lateness + "ns")
	}
	return o, err
}

// post returns the body of a response through the load balancer. It uses POST because
// http.Transport would hide a failed GET by retrying it.
//
// duration is how long the application is expected to take.
func (s *service) post(ctx context.Context, path string, duration time.Duration) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, duration+stallTimeout)
	defer cancel()
	url := "http://" + s.balancerAddr + path
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, url, strings.NewReader("{}"))
	if err != nil {
		return "", err
	}
	response, err := s.client.Do(request)
	if err != nil {
		return "", err
	}
	defer func() { _ = response.Body.Close() }()
	body, err := io.ReadAll(response.Body)
	if response.StatusCode != http.StatusOK {
		return "", fmt.Errorf("%s: %q", response.Status, body)
	}
	return string(body), err
}

// wait sends a request to which the application responds after a duration.
func (s *service) wait(ctx context.Context, tenant int, duration time.Duration) error {
	body, err := s.post(ctx, fmt.Sprint(path(tenant), "wait?ms=", duration.Milliseconds()), duration)
	if err == nil && body != "done" {
		return errTruncated
	}
	return err
}

// stream requests a finite event stream, and verifies all of it.
func (s *service) stream(ctx context.Context, tenant int) error {
	var want strings.Builder
	for i := range streamEvents {
		fmt.Fprintf(&want, "data: %d\n\n", i)
	}
	const duration = streamEvents * time.Second / 10
	body, err := s.post(ctx, fmt.Sprint(path(tenant), "stream?events=", streamEvents), duration)
	if err == nil && body != want.String() {
		return errTruncated
	}
	return err
}

// chat exchanges messages on one WebSocket. It returns nil if that lasts until stop is closed.
func (s *service) chat(ctx context.Context, tenant int, stop <-chan struct{}) error {
	dialer := websocket.Dialer{HandshakeTimeout: stallTimeout}
	conn, response, err := dialer.DialContext(ctx, "ws://"+s.balancerAddr+path(tenant), nil)
	if errors.Is(err, websocket.ErrBadHandshake) {
		return fmt.Errorf("%w: %s", err, response.Status)
	}
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close() }()

	for n := 0; ; n++ {
		if err := echo(conn, fmt.Append(nil, n)); err != nil {
			return err
		}
		select {
		case <-stop:
			return nil
		case <-time.After(shortInterval):
		}
	}
}

func echo(conn *websocket.Conn, message []byte) error {
	if err := conn.SetReadDeadline(time.Now().Add(stallTimeout)); err != nil {
		return err
	}
	if err := conn.WriteMessage(websocket.TextMessage, message); err != nil {
		return err
	}
	_, reply, err := conn.ReadMessage()
	if err == nil && !bytes.Equal(reply, message) {
		return fmt.Errorf("the echo of %q is %q", message, reply)
	}
	return err
}
