package localkube

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"maps"
	"net/http"
	"sync"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
)

const coreAPI = "/api/v1/namespaces/default/"

type object = map[string]any

func (c *Cluster) request(ctx context.Context, method, path string, in any) (io.ReadCloser, error) {
	body, err := json.Marshal(in)
	if err != nil {
		return nil, err
	}
	request, err := http.NewRequestWithContext(ctx, method, "https://"+apiIP+path, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	request.Header.Set("Authorization", "Bearer "+c.token)
	if method == "PATCH" {
		request.Header.Set("Content-Type", "application/strategic-merge-patch+json")
	}
	response, err := c.client.Do(request)
	if err != nil {
		return nil, err
	}
	if response.StatusCode < http.StatusBadRequest {
		return response.Body, nil
	}
	defer response.Body.Close()
	status := &apierrors.StatusError{}
	return nil, errors.Join(json.NewDecoder(response.Body).Decode(&status.ErrStatus), status)
}

// call sends a request to the API server. Creating an object that exists is not an error.
func (c *Cluster) call(method, path string, in, out any) error {
	ctx, cancel := context.WithTimeout(c.t.Context(), time.Minute)
	defer cancel()
	body, err := c.request(ctx, method, path, in)
	if apierrors.IsAlreadyExists(err) {
		return nil
	}
	if err != nil {
		return err
	}
	defer body.Close()
	if out == nil {
		return nil
	}
	return json.NewDecoder(body).Decode(out)
}

// cache holds the objects of one resource. It avoids client-go's informers, which take minutes to
// compile.
type cache[T any] struct {
	mu      sync.Mutex
	objects map[string]*T
}

// all returns the objects by name. The caller must not modify them.
func (c *cache[T]) all() map[string]*T {
	c.mu.Lock()
	defer c.mu.Unlock()
	return maps.Clone(c.objects)
}

func watch[T any, P interface {
	*T
	meta.Object
}](c *Cluster, path string) *cache[T] {
	result, version := &cache[T]{objects: map[string]*T{}}, "0"
	c.reconcile("watch "+path, func() error {
		body, err := c.request(c.t.Context(), "GET", path+"?watch=true&resourceVersion="+version, nil)
		if err != nil {
			return err
		}
		defer body.Close()
		for events := json.NewDecoder(body); ; {
			var event struct {
				Type   string
				Object P
			}
			if err := events.Decode(&event); err != nil {
				return err
			}
			version = event.Object.GetResourceVersion()
			result.mu.Lock()
			if event.Type == "ADDED" || event.Type == "MODIFIED" {
				result.objects[event.Object.GetName()] = event.Object
			} else {
				delete(result.objects, event.Object.GetName())
			}
			result.mu.Unlock()
		}
	})
	return result
}
