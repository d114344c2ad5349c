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
// The same goes for an application whose client does not read.
func TestWindowsGrowWithTheMemory(t *testing.T) {
	for memory, window := range map[int64]int64{0: 1 << 20, 256 << 20: 64 << 10, 2 << 30: 256 << 10, 64 << 30: 1 << 20} {
		simulate(t, func(s *service) {
			s.machine.Memory, s.config.Callback = memory, "/hook"
			r := s.start()
			var uploaded, downloaded zeros
			r.handle("download", func(w http.ResponseWriter, _ *http.Request) { _, _ = io.Copy(w, &downloaded) })
			s.client = s.newHTTP2Client()
			s.client.Transport.(*http.Transport).HTTP2 = &http.HTTP2Config{MaxReceiveBufferPerStream: 16 << 10}
			response, err := s.client.Do(r.grpcCall("/t/a/download", unsized(10)))
			require.NoError(s, err)
			defer response.Body.Close()

			r.handle("start", func(_ http.ResponseWriter, request *http.Request) { wakeup.Sleep(request.Context(), 10*time.Second) })
			s.beginCall(r.newPost("/t/b/", &uploaded))
			require.InDelta(s, window+32<<10, uploaded.read.Load(), 32<<10, "memory %d", memory)
			require.InDelta(s, window+96<<10, downloaded.read.Load(), 96<<10, "memory %d", memory)
		})
	}
}

// Requests get half of 16 MiB, and one key three quarters of that. Each takes 96 KiB, and one or two buffers of 64 KiB.
func TestUnreadHTTP2UploadsCountAsMemory(t *testing.T) {
	admitted := map[string]int{"with a length": 39, "without": 28, "gRPC": 28}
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
				for range 50 {
					result := s.beginCall(upload(r))
					if len(result) == 0 {
						waiting = append(waiting, result)
					} else {
						require.Contains(s, <-result, `details="overloaded"`)
					}
				}
				require.InDelta(s, admitted[name], len(waiting), 1)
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
		for range 22 { // with their windows, 16 of each would fit
			s.beginCall(r.newPost("/t/a/wait?20s", bytes.NewReader(make([]byte, 2<<20))))
			s.beginCall(r.grpcCall("/t/a/wait?20s", unsized(2<<20)))
		}
		require.EqualValues(s, 44, r.open.Load())
	})
}

// Idle streams take the memory that they may need, so that all can fill their windows later.
func TestAdmittedStreamIsNotCutForMemory(t *testing.T) {
	simulate(t, func(s *service) {
		s.machine.Memory = 16 << 20
		r := s.startWithKeys()
		s.client = s.newHTTP2Client()
		flood := make(chan struct{})
		var admitted []<-chan string
		for range 40 {
			body := io.MultiReader(unsized(100), gatedReader{flood}, new(zeros))
			if result := s.beginCall(r.grpcCall("/t/a/wait?20s", body)); len(result) == 0 {
				admitted = append(admitted, result)
			}
		}
		close(flood)
		require.InDelta(s, 28, len(admitted), 1)
		time.Sleep(5 * time.Second)
		require.EqualValues(s, len(admitted), r.open.Load())
		require.Equal(s, "200 r1", r.get("/t/b/"))
		for _, result := range admitted {
			require.Equal(s, "200", <-result)
		}
	})
}

// gatedReader is empty, but ends only when its channel is closed.
type gatedReader struct{ open <-chan struct{} }

func (r gatedReader) Read([]byte) (int, error) {
	<-r.open
	return 0, io.EOF
}

// All streams keep sending messages of mixed sizes, some of which exceed a window.
func TestBusyGRPCStreamsAreNotCut(t *testing.T) {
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
		for range 20 {
			streams = append(streams, r.openEcho("/t/a/echo"))
		}
		sizes := []int{70_000, 10, 33 << 10, 1 << 20}
		for round := range 5 {
			for i, echo := range streams {
				echo(sizes[(round+i)%len(sizes)])
			}
			time.Sleep(700 * time.Millisecond)
		}
	})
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
