package proxy_test

import (
	"bufio"
	"crypto/sha256"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// The responses of some servers to a health check.
const (
	gunicornCheck = "HTTP/1.1 200 OK\nServer: gunicorn\nDate: x\nConnection: close"
	uwsgiCheck    = "HTTP/1.1 200 OK"
	wsgirefCheck  = "HTTP/1.0 200 OK\nServer: WSGIServer/0.2 CPython/3.13\nDate: x"
	nodeCheck     = "HTTP/1.1 200 OK\nDate: x\nConnection: close"
)

// imitate makes the applications answer health checks with that header, and other requests with the length and the
// digest of their body.
func (s *service) imitate(check string) {
	s.application = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodOptions {
			body, _ := io.ReadAll(r.Body)
			fmt.Fprint(w, receipt(r.ContentLength, string(body)))
			return
		}
		conn, _, _ := http.NewResponseController(w).Hijack()
		defer conn.Close()
		fmt.Fprint(conn, strings.ReplaceAll(check+"\nContent-Length: 0\n\n", "\n", "\r\n"))
	})
}

func receipt(length int64, body string) string {
	return fmt.Sprintf("%d %x", length, sha256.Sum256([]byte(body)))
}

func randomBody(size int) string {
	return string(must(io.ReadAll(io.LimitReader(rand.NewChaCha8([32]byte{}), int64(size)))))
}

// pause is an empty part of a body, which takes that long.
type pause time.Duration

func (p pause) Read([]byte) (int, error) {
	time.Sleep(time.Duration(p))
	return 0, io.EOF
}

// upload posts body without a length, and pauses in its middle.
func (r *replica) upload(target, body string, d time.Duration) string {
	request := r.request(target)
	half := len(body) / 2
	request.Method, request.ContentLength = http.MethodPost, -1
	request.Body = io.NopCloser(io.MultiReader(strings.NewReader(body[:half]), pause(d), strings.NewReader(body[half:])))
	return r.s.do(request)
}

// beginUpload sends one chunk of that size, and not the end of the body.
func (r *replica) beginUpload(target string, size int) net.Conn {
	conn := r.send("POST " + target + " HTTP/1.1\nHost: a\nTransfer-Encoding: chunked\n\n")
	fmt.Fprintf(conn, "%x\r\n%s\r\n", size, randomBody(size))
	return conn
}

func statusOf(conn net.Conn) int {
	response, err := http.ReadResponse(bufio.NewReader(conn), nil)
	if err != nil {
		return 0
	}
	defer response.Body.Close()
	return response.StatusCode
}

func TestUploadGetsALength(t *testing.T) {
	dir := t.TempDir()
	t.Setenv("TMPDIR", dir)
	for _, check := range []string{gunicornCheck, uwsgiCheck, wsgirefCheck, nodeCheck} {
		simulate(t, func(s *service) {
			s.imitate(check)
			owner := s.start()
			owner.get("/t/k/")
			for _, via := range []*replica{owner, s.start()} {
				for _, size := range []int{0, 5, 64 << 10, 64<<10 + 1, 300_000} {
					for _, d := range []time.Duration{0, 10 * time.Second} {
						body, length := randomBody(size), int64(size)
						if check == nodeCheck && (size > 64<<10 || d > 0) {
							length = -1
						}
						if size > 0 || d == 0 { // the client's transport would itself wait for the first byte
							assert.Equal(s, "200 "+receipt(length, body), via.upload("/t/k/", body, d), "%s: %v", check, d)
						}
					}
				}
			}
			assert.Equal(s, "200 "+receipt(5, "hello"), owner.upload("/public/", "hello", 0))
		})
	}
	assert.Empty(t, must(os.ReadDir(dir)))
}

// A server without a Date header looks like uWSGI until it has shown that it keeps connections open.
func TestUploadInBothDirectionsIsNotHeldBack(t *testing.T) {
	for _, date := range [][]string{{"x"}, nil} {
		simulate(t, func(s *service) {
			s.application = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				w.Header()["Date"] = date
				if r.Method == http.MethodPost {
					duplex(w, r)
				}
			})
			a := s.start()
			a.get("/t/k/")
			exchange := func() { require.Equal(s, http.StatusOK, duplexStatus(a.beginUpload("/t/k/", 5))) }
			if date == nil {
				require.Less(s, timed(exchange), 2*time.Second)
			}
			require.LessOrEqual(s, timed(exchange), 20*time.Millisecond)
		})
	}
}

// duplexStatus returns the status of a response that has not ended, and closes conn.
func duplexStatus(conn net.Conn) (status int) {
	defer conn.Close()
	_, _ = fmt.Fscanf(bufio.NewReader(conn), "HTTP/1.1 %d", &status)
	return status
}

// With 16 MiB of memory, all files can have 2 MiB, and one of them half of that.
func TestUploadFilesAreLimited(t *testing.T) {
	const limit = 1 << 20
	simulate(t, func(s *service) {
		s.machine.Memory = 16 << 20
		s.imitate(gunicornCheck)
		a := s.start()
		body := randomBody(limit)
		require.Regexp(s, "^411 .*Content-Length.*was not executed", a.upload("/t/k/", body+"x", 0))

		first, second := a.beginUpload("/t/k/", limit-1000), a.beginUpload("/t/j/", limit-1000)
		time.Sleep(time.Second)
		require.Regexp(s, "^503 .*was not executed", a.upload("/t/i/", body[:64<<10+1], 0))
		require.Regexp(s, "^200 5 ", a.upload("/t/i/", "small", 0))

		fmt.Fprint(first, "0\r\n\r\n")
		require.Equal(s, http.StatusOK, statusOf(first))
		require.NoError(s, second.Close())
		time.Sleep(time.Second)
		a.beginUpload("/t/k/", limit-1000) // both have given their space back
		require.Equal(s, "200 "+receipt(limit, body), a.upload("/t/j/", body, 0))
	})
}

func TestUploadFailsWithoutATemporaryDirectory(t *testing.T) {
	t.Setenv("TMPDIR", filepath.Join(t.TempDir(), "missing"))
	simulate(t, func(s *service) {
		s.imitate(gunicornCheck)
		require.Regexp(s, "^503 .*TMPDIR.*was not executed", s.start().upload("/t/k/", randomBody(100_000), 0))
	})
}

func TestUploadThatDoesNotEndReachesNoHandler(t *testing.T) {
	for name, interrupt := range map[string]func(*replica, net.Conn){
		"closed":    func(_ *replica, conn net.Conn) { _ = conn.Close() },
		"malformed": func(a *replica, conn net.Conn) { fmt.Fprint(conn, "x\r\n"); assert.Equal(a.s, 400, statusOf(conn)) },
		"stalled":   func(a *replica, conn net.Conn) { assert.NotEqual(a.s, http.StatusOK, statusOf(conn)) },
		"shutdown":  func(a *replica, _ net.Conn) { assert.Less(a.s, timed(func() { _ = a.stop() }), maxShutdownTime) },
	} {
		for _, size := range []int{5, 100_000} {
			simulate(t, func(s *service) {
				s.config.ClientTimeout = time.Minute
				s.imitate(gunicornCheck)
				gunicorn := s.application
				s.application = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
					assert.NotEqual(s, http.MethodPost, r.Method, name)
					gunicorn.ServeHTTP(w, r)
				})
				a := s.start()
				a.get("/t/k/")
				conn := a.beginUpload("/t/k/", size)
				time.Sleep(time.Second)
				interrupt(a, conn)
				time.Sleep(time.Second)
			})
		}
	}
}

// The client withholds its body until it is invited, and ends it when the key's owner is shutting down.
func TestUploadThatWaitsInTheProxySurvivesAPlannedMove(t *testing.T) {
	for _, direct := range []bool{true, false} {
		simulate(t, func(s *service) {
			s.imitate(gunicornCheck)
			owner := s.start()
			owner.get("/t/k/")
			owner.get("/t/j/")
			other := s.start()
			via := other
			if direct {
				via = owner
			}
			conn := via.send("POST /t/k/ HTTP/1.1\nHost: a\nTransfer-Encoding: chunked\nExpect: 100-continue\n\n")
			require.Zero(s, timed(func() { require.Equal(s, http.StatusContinue, statusOf(conn)) }))
			body := randomBody(100_000)
			fmt.Fprintf(conn, "%x\r\n%s\r\n", len(body), body)
			owner.signal()

			time.Sleep(s.config.ShutdownDelay + s.config.DrainTimeout/2)
			require.Equal(s, 1, owner.keys(), "only the key with the upload stays")
			require.Regexp(s, "^200 ", other.get("/t/j/"))
			fmt.Fprint(conn, "0\r\n\r\n")
			response := must(http.ReadResponse(bufio.NewReader(conn), nil))
			defer response.Body.Close()
			require.Equal(s, receipt(100_000, body), string(must(io.ReadAll(response.Body))))
			require.NoError(s, owner.stop())
		})
	}
}

// Gunicorn takes an ordinary close for the end of a body, whatever its length.
func TestUploadThatIsCutResetsTheConnection(t *testing.T) {
	t.Parallel()
	began, ended := make(chan struct{}), make(chan error)
	addresses := listenPair(t, func(_ http.ResponseWriter, r *http.Request) {
		began <- struct{}{}
		_, err := io.Copy(io.Discard, r.Body)
		ended <- err
	})
	for _, address := range addresses {
		conn := must(net.Dial("tcp", address))
		fmt.Fprint(conn, "POST /t/k/ HTTP/1.1\r\nHost: a\r\nContent-Length: 100000\r\n\r\nhalf")
		<-began
		require.NoError(t, conn.Close())
		require.ErrorIs(t, <-ended, syscall.ECONNRESET)
	}
}
