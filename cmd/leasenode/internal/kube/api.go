// Package kube makes the four Kubernetes API calls of the Helm chart's setup Job. They do not
// justify linking client-go. The chart's Role, in templates/setup.yaml, allows exactly these calls.
//
// The Job creates the leasenode cluster of a Helm release. To avoid creating one twice, it notes each in a
// ConfigMap, called the record.
package kube

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"path/filepath"
	"time"

	"github.com/leasenode/leasenode/internal/base/smallfile"
)

const (
	requestTimeout   = 30 * time.Second
	maxResponseBytes = 4 << 20
)

var errNotFound = errors.New("not found")

// Release accesses the objects of one release of the chart. All methods are safe to retry.
type Release struct {
	// Server is the host:port of the API server.
	Server string
	// Credentials is a directory with a service account's token and ca.crt.
	Credentials string
	// Namespace and Name identify the StatefulSet.
	Namespace, Name string
}

// SetupJob returns the name of the Job that belongs to the current StatefulSet.
func (r Release) SetupJob(ctx context.Context) (string, error) {
	var set struct {
		Metadata struct{ Annotations map[string]string }
	}
	path := "/apis/apps/v1/namespaces/" + r.Namespace + "/statefulsets/" + r.Name
	err := r.do(ctx, request{method: http.MethodGet, path: path}, &set)
	return set.Metadata.Annotations["leasenode/setup-job"], err
}

// RecordName returns the name of the ConfigMap that records the release's clusters.
func (r Release) RecordName() string { return r.Name + "-cluster" }

// Clusters returns the recorded cluster IDs by origin, and whether the ConfigMap exists. An origin
// says how a cluster was created: by the first init, or by a particular restore.
func (r Release) Clusters(ctx context.Context) (map[string]string, bool, error) {
	var record struct{ Data map[string]string }
	err := r.do(ctx, request{method: http.MethodGet, path: r.corePath("configmaps/" + r.RecordName())}, &record)
	if errors.Is(err, errNotFound) {
		return nil, false, nil
	}
	return record.Data, err == nil, err
}

// Cluster is an entry of the record.
type Cluster struct{ Origin, ID string }

// Record adds c to the record, and creates the ConfigMap if necessary. It fails if the origin already has another
// ID, even if two Jobs write at the same time.
//
// It relies on server-side apply, in which each field belongs to the named writer, or "field manager", that has
// set it. The name used here includes the ID. Another ID thus comes from another manager, which the API server
// rejects as a conflict.
//
// The ConfigMap deliberately has no labels or owner. With them, GitOps tools could delete it as a leftover.
func (r Release) Record(ctx context.Context, c Cluster) error {
	body, err := json.Marshal(map[string]any{
		"apiVersion": "v1",
		"kind":       "ConfigMap",
		"metadata":   map[string]string{"name": r.RecordName()},
		"data":       map[string]string{c.Origin: c.ID},
	})
	if err != nil {
		return err
	}
	manager := url.QueryEscape(fmt.Sprintf("%.128s", c.ID+"-"+c.Origin)) // Kubernetes allows 128 characters
	path := r.corePath("configmaps/" + r.RecordName() + "?fieldManager=" + manager)
	return r.do(ctx, request{method: http.MethodPatch, path: path, apply: body}, new(any))
}

// DeleteVolume deletes the data claim of a pod, and reports whether it was already gone.
func (r Release) DeleteVolume(ctx context.Context, pod string) (bool, error) {
	err := r.do(
		ctx,
		request{method: http.MethodDelete, path: r.corePath("persistentvolumeclaims/data-" + pod)},
		new(any),
	)
	if errors.Is(err, errNotFound) {
		return true, nil
	}
	return false, err
}

func (r Release) corePath(object string) string {
	return "/api/v1/namespaces/" + r.Namespace + "/" + object
}

type request struct {
	method, path string
	apply        []byte // the object of a server-side apply
}

// do sends a request, and decodes the response into result. It reads the credentials each time,
// because the kubelet rotates them.
func (r Release) do(ctx context.Context, call request, result any) error {
	token, tokenErr := smallfile.ReadToken(filepath.Join(r.Credentials, "token"))
	ca, caErr := smallfile.ReadPool(filepath.Join(r.Credentials, "ca.crt"))
	req, err := http.NewRequestWithContext(ctx, call.method, "https://"+r.Server+call.path, bytes.NewReader(call.apply))
	if err := errors.Join(tokenErr, caErr, err); err != nil {
		return err
	}
	req.Header.Set("Authorization", "Bearer "+token)
	if call.apply != nil {
		req.Header.Set("Content-Type", "application/apply-patch+yaml")
	}

	config := &tls.Config{RootCAs: ca}
	client := http.Client{
		Timeout:   requestTimeout,
		Transport: &http.Transport{TLSClientConfig: config, DisableKeepAlives: true},
	}
	resp, err := client.Do(req)
	if err != nil {
		return err
	}
	defer func() { _ = resp.Body.Close() }()

	body := json.NewDecoder(io.LimitReader(resp.Body, maxResponseBytes))
	if resp.StatusCode < http.StatusMultipleChoices {
		return body.Decode(result)
	}
	var status struct{ Reason, Message string }
	_ = body.Decode(&status) // the fields stay empty if the error is from a proxy on the way
	if status.Reason == "NotFound" {
		return fmt.Errorf("%s %s: %w", call.method, call.path, errNotFound)
	}
	return fmt.Errorf("%s %s: %s: %s", call.method, call.path, resp.Status, status.Message)
}
