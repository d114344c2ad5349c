package proxy_test

import (
	"bytes"
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/base/wakeup"
)

// zeros is an endless body, which counts the bytes that are read from it.
type zeros struct{ read atomic.Int64 }

func (z *zeros) Read(p []byte) (int, error) {
	clear(p)
	z.read.Add(int64(len(p)))
	return len(p), nil
}

// newPost returns a POST, which has a length only if body is a [bytes.Reader].
func (r *replica) newPost(target string, body io.Reader) *http.Request {
	request, err := http.NewRequestWithContext(r.s.Context(), http.MethodPost, "http://"+r.name+target, body)
	require.NoError(r.s, err)
	return request
}

func (r *replica) grpcCall(target string, body io.Reader) *http.Request {
	request := r.newPost(target, body)
	request.Header.Set("Content-Type", "application/grpc")
	return request
}

// beginCall sends a request in the background. Its result is the HTTP status and any Proxy-Status, or "failed".
func (s *service) beginCall(request *http.Request) <-chan string {
	result := make(chan string, 1)
	s.tasks.Go(func() {
		response, err := s.client.Do(request)
		if err != nil {
			result <- "failed"
			return
		}
		defer response.Body.Close()
		_, _ = io.Copy(io.Discard, response.Body)
		result <- strings.TrimSpace(fmt.Sprint(response.StatusCode, " ", response.Header.Get("Proxy-Status")))
	})
	time.Sleep(100 * time.Millisecond)
	return result
}

// unsized hides the length of a body.
func unsized(size int) io.Reader { return io.MultiReader(bytes.NewReader(make([]byte, size))) }

func readBody(_ http.ResponseWriter, r *http.Request) { _, _ = io.Copy(io.Discard, r.Body) }

// The application is on net/http, which shares one window between the streams of a connection.
func TestUnreadCallBlocksNoOtherTenant(t *testing.T) {
	for _, hops := range []string{"direct", "through a peer"} {
		t.Run(hops, func(t *testing.T) {
			simulate(t, func(s *service) {
				owner := s.startWithKeys()
				owner.handle("read", readBody)
				via := owner
				if hops != "direct" {
					via = s.start()
				}
				s.client = s.newHTTP2Client()
				for _, stalled := range []string{"/t/a/", "/public/"} {
					s.beginCall(via.grpcCall(stalled+"wait?20s", unsized(4<<20)))
				}
				took := timed(func() { require.Equal(s, "200", <-s.beginCall(via.grpcCall("/t/b/read", unsized(10)))) })
				require.Less(s, took, time.Second)
			})
		})
	}
}

// connectionsOf counts the connections on which the application gets an action.
func (r *replica) connectionsOf(action string) (count func() int) {
	var mu sync.Mutex
	seen := map[net.Conn]bool{}
	r.handle(action, func(_ http.ResponseWriter, request *http.Request) {
		mu.Lock()
		defer mu.Unlock()
		seen[request.Context().Value(appConnKey{}).(net.Conn)] = true
	})
	return func() int {
		mu.Lock()
		defer mu.Unlock()
		return len(seen)
	}
}

// A connection for each tenant would leave a port in TIME_WAIT for each of their occasional calls.
func TestTenantsTakeTurnsOnAGRPCConnection(t *testing.T) {
	simulate(t, func(s *service) {
		r := s.start()
		connections := r.connectionsOf("wait")
		s.client = s.newHTTP2Client()
		for i := range 20 {
			require.Equal(s, "200", <-s.beginCall(r.grpcCall(inventedKey(i)+"wait?1ms", unsized(10))))
		}
		require.Equal(s, 1, connections())

		for range 3 {
			for i := range 5 {
				s.beginCall(r.grpcCall(inventedKey(i)+"wait?1m", unsized(10)))
			}
		}
		require.EqualValues(s, 15, r.open.Load())
		require.Equal(s, 5, connections())
	})
}

// What a client can send without a reader is what it can send in one round trip.
func TestHTTP2UploadHasAWindowOfOneMiB(t *testing.T) {
	simulate(t, func(s *service) {
		s.config.Callback = "/hook"
		r := s.start()
		r.handle("start", func(_ http.ResponseWriter, request *http.Request) { wakeup.Sleep(request.Context(), 10*time.Second) })
		s.client = s.newHTTP2Client()
		var body zeros
		s.beginCall(r.newPost("/t/a/", &body))
		require.InDelta(s, 1<<20+32<<10, body.read.Load(), 32<<10)
	})
}

// Requests get half of 16 MiB, and one key three quarters of that, which is enough for six windows.
func TestUnreadHTTP2UploadsCountAsMemory(t *testing.T) {
	for name, upload := range map[string]func(*replica) *http.Request{
		"with a length": func(r *replica) *http.Request { return r.newPost("/t/slow/read", bytes.NewReader(make([]byte, 2<<20))) },
		"without":       func(r *replica) *http.Request { return r.newPost("/t/slow/read", unsized(2<<20)) },
		"gRPC":          func(r *replica) *http.Request { return r.grpcCall("/t/slow/read", unsized(2<<20)) },
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(s *service) {
				s.machine.Memory, s.config.Callback = 16<<20, "/hook"
				r := s.startWithKeys()
				var executed atomic.Int64
				r.handle("read", func(_ http.ResponseWriter, request *http.Request) {
					n, _ := io.Copy(io.Discard, request.Body)
					executed.Add(n)
				})
				r.handle("start", func(_ http.ResponseWriter, request *http.Request) {
					wakeup.Sleep(request.Context(), 10*time.Second)
				})
				s.client = s.newHTTP2Client()
				var waiting []<-chan string
				for range 20 {
					result := s.beginCall(upload(r))
					if len(result) == 0 {
						waiting = append(waiting, result)
					} else {
						require.Contains(s, <-result, `details="overloaded"`)
					}
				}
				require.InDelta(s, 5.5, len(waiting), 0.5)
				require.Equal(s, "200 r1", r.get("/t/a/"))

				for _, result := range waiting {
					require.Equal(s, "200", <-result)
				}
				require.EqualValues(s, len(waiting)*2<<20, executed.Load(), "a shed request must not be executed")
				for range 20 {
					require.Equal(s, "200", <-s.beginCall(upload(r)), "the memory must be free again")
				}
			})
		})
	}
}

func TestWindowCountsOnlyUntilTheUploadHasEnded(t *testing.T) {
	simulate(t, func(s *service) {
		s.machine.Memory = 16 << 20
		r := s.startWithKeys()
		r.handle("wait", readBody)
		s.client = s.newHTTP2Client()
		for range 10 {
			s.beginCall(r.newPost("/t/a/wait?20s", bytes.NewReader(make([]byte, 2<<20))))
			s.beginCall(r.grpcCall("/t/a/wait?20s", unsized(2<<20)))
		}
		require.EqualValues(s, 20, r.open.Load())
	})
}

// Idle streams are cheap, so many are admitted. They must not all be able to fill their windows later.
func TestGRPCStreamCountsItsWindowOnlyOnceItIsUsed(t *testing.T) {
	simulate(t, func(s *service) {
		s.machine.Memory = 16 << 20
		r := s.startWithKeys()
		s.client = s.newHTTP2Client()
		flood := make(chan struct{})
		var results []<-chan string
		for range 20 {
			body := io.MultiReader(unsized(100), gatedReader{flood}, new(zeros))
			results = append(results, s.beginCall(r.grpcCall("/t/a/wait?20s", body)))
		}
		require.EqualValues(s, 20, r.open.Load())

		close(flood)
		time.Sleep(time.Second)
		cut := 0
		for _, result := range results {
			if len(result) > 0 {
				require.Contains(s, <-result, `details="outcome_unknown"`)
				cut++
			}
		}
		require.InDelta(s, 16, cut, 2)
		require.EqualValues(s, 20-cut, r.open.Load())
		require.Contains(s, r.log.String(), "too many unread uploads")
		require.Equal(s, "200 r1", r.get("/t/b/"))
	})
}

// gatedReader is empty, but ends only when its channel is closed.
type gatedReader struct{ open <-chan struct{} }

func (r gatedReader) Read([]byte) (int, error) {
	<-r.open
	return 0, io.EOF
}

func TestUnreadGRPCResponseTakesLittleMemory(t *testing.T) {
	simulate(t, func(s *service) {
		r := s.start()
		var sent zeros
		r.handle("download", func(w http.ResponseWriter, _ *http.Request) { _, _ = io.Copy(w, &sent) })
		s.client = s.newHTTP2Client()
		s.client.Transport.(*http.Transport).HTTP2 = &http.HTTP2Config{MaxReceiveBufferPerStream: 16 << 10}
		response, err := s.client.Do(r.grpcCall("/t/a/download", unsized(10)))
		require.NoError(s, err)
		defer response.Body.Close()
		time.Sleep(time.Second)
		require.Less(s, sent.read.Load(), int64(256<<10))
	})
}

// The memory has room for six windows. Each stream needs one for a moment, and then stays open for small messages.
func TestGRPCStreamGivesItsWindowBack(t *testing.T) {
	for _, size := range []int{32 << 10, 64 << 10, 2 << 20} {
		t.Run(fmt.Sprint(size), func(t *testing.T) {
			simulate(t, func(s *service) {
				s.machine.Memory = 16 << 20
				r := s.startWithKeys()
				r.handle("echo", func(w http.ResponseWriter, request *http.Request) {
					for err := error(nil); err == nil; {
						_ = http.NewResponseController(w).Flush()
						part := make([]byte, 16<<10)
						var n int
						n, err = request.Body.Read(part)
						_, _ = w.Write(part[:n])
					}
				})
				s.client = s.newHTTP2Client()
				var streams []func(size int)
				for range 12 {
					streams = append(streams, r.openEcho("/t/a/echo"))
				}
				for range 2 {
					for _, echo := range streams {
						echo(size)
						for range 10 {
							time.Sleep(200 * time.Millisecond)
							for _, other := range streams {
								other(10)
							}
						}
					}
				}
			})
		})
	}
}

// openEcho opens a gRPC stream. The result sends that many bytes, and requires that they come back.
func (r *replica) openEcho(target string) (echo func(size int)) {
	body, send := io.Pipe()
	context.AfterFunc(r.s.Context(), func() { _ = send.Close() })
	response, err := r.s.client.Do(r.grpcCall(target, body))
	require.NoError(r.s, err)
	context.AfterFunc(r.s.Context(), func() { _ = response.Body.Close() })
	return func(size int) {
		sent, got := make([]byte, size), make([]byte, size)
		_, _ = rand.Read(sent)
		r.s.tasks.Go(func() { _, _ = send.Write(sent) })
		_, err := io.ReadFull(response.Body, got)
		require.NoError(r.s, err, "trailers: %v", response.Trailer)
		require.True(r.s, bytes.Equal(sent, got))
	}
}

// A stream that has given its window back must be watched again.
func TestGRPCStreamPaysForItsWindowAgain(t *testing.T) {
	simulate(t, func(s *service) {
		s.machine.Memory = 16 << 20
		r := s.startWithKeys()
		r.handle("wait", func(_ http.ResponseWriter, request *http.Request) { _, _ = io.CopyN(io.Discard, request.Body, 2<<20) })
		s.client = s.newHTTP2Client()
		flood := make(chan struct{})
		for range 20 {
			s.beginCall(r.grpcCall("/t/a/wait?5m", io.MultiReader(unsized(2<<20), gatedReader{flood}, new(zeros))))
			time.Sleep(3 * time.Second)
		}
		open := r.open.Load()
		close(flood)
		require.EqualValues(s, 20, open)
		time.Sleep(10 * time.Second)
		require.InDelta(s, 3, r.open.Load(), 2)
	})
}
