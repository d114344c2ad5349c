package proxy

import (
	"net/http"
	"reflect"
)

// expectationField is where net/http's HTTP/1 response records that its request has an Expect header.
const expectationField = "ecReader"

// inviteBody sends 100 Continue if an HTTP/1.1 sender withholds its body. net/http would do so at the first read, but
// not if the application has already responded by then, as it may in a bidirectional stream.
func (req *request) inviteBody() {
	if req.isUploading() && req.in.ProtoMinor > 0 && req.in.Header.Get("Expect") != "" {
		req.in.Header.Del("Expect") // once is enough
		req.meter.beginWait()
		defer req.meter.endWait()
		req.ResponseWriter.WriteHeader(http.StatusContinue)
		forgetExpectation(req.ResponseWriter)
	}
}

// forgetExpectation makes net/http treat a request that has got its 100 Continue like one without an Expect header.
//
// It works around a deadlock in Go 1.27. To write the response's header for such a request, net/http locks the body,
// which a read keeps locked until the client sends more. A client that waits for the response never does, as in a gRPC
// stream through a peer. No API avoids the lock, and a read of chunks cannot be interrupted and resumed.
//
// net/http only wants to know whether to close the connection, which [request.WriteHeader] decides anyway. Delete this
// function when TestForwardingIsInvisible passes without it.
func forgetExpectation(w http.ResponseWriter) {
	response := reflect.Indirect(reflect.ValueOf(w))
	if response.Kind() != reflect.Struct {
		return
	}
	if field := response.FieldByName(expectationField); field.CanAddr() {
		reflect.NewAt(field.Type(), field.Addr().UnsafePointer()).Elem().SetZero()
	}
}

// leadsToField reports whether t, or a type that it refers to, has a field of that name. That finds unexported types.
func leadsToField(t reflect.Type, name string, seen map[reflect.Type]bool) bool {
	if seen[t] {
		return false
	}
	seen[t] = true
	switch t.Kind() {
	case reflect.Map:
		return leadsToField(t.Key(), name, seen)
	case reflect.Pointer, reflect.Array:
		return leadsToField(t.Elem(), name, seen)
	case reflect.Struct:
		for field := range t.Fields() {
			if field.Name == name || leadsToField(field.Type, name, seen) {
				return true
			}
		}
	}
	return false
}

func httpServerHas(field string) bool {
	return leadsToField(reflect.TypeFor[http.Server](), field, map[reflect.Type]bool{})
}
