package localkube

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"net/http"
	"net/netip"
	"os"
	"sync"
	"time"

	"golang.org/x/net/websocket"
	core "k8s.io/api/core/v1"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
)

const (
	hosts       = 5
	kubeletPort = 10250
)

// kubelet runs the pods of all hosts, and serves "kubectl logs" and "kubectl exec".
type kubelet struct {
	*Cluster
	image      Image
	pods       *cache[core.Pod]
	configMaps *cache[core.ConfigMap]

	mu      sync.Mutex
	started map[string]*pod // the latest of each name
	lastIP  netip.Addr      // addresses are never reused
}

func startKubelet(c *Cluster, image Image, serving tls.Certificate) {
	k := &kubelet{
		Cluster: c, image: image, started: map[string]*pod{}, lastIP: netip.MustParseAddr(hostIP),
		pods: watch[core.Pod](c, coreAPI+"pods"), configMaps: watch[core.ConfigMap](c, coreAPI+"configmaps"),
	}
	for i := range hosts {
		name := fmt.Sprint("host-", i)
		c.check(c.call("POST", "/api/v1/nodes", object{
			"metadata": object{"name": name, "labels": object{core.LabelHostname: name}},
			"status": object{
				"capacity":        object{"cpu": "8", "memory": "32Gi", "pods": "110"},
				"conditions":      []object{{"type": "Ready", "status": "True"}},
				"addresses":       []object{{"type": "InternalIP", "address": hostIP}},
				"daemonEndpoints": object{"kubeletEndpoint": object{"Port": kubeletPort}},
			},
		}, nil))
	}
	mux := http.NewServeMux()
	mux.Handle("/containerLogs/default/{pod}/{container}", k.handler((*container).serveLogs))
	mux.Handle("/exec/default/{pod}/{container}", k.handler((*container).serveExec))
	server := &http.Server{
		Addr: fmt.Sprint(":", kubeletPort), Handler: mux, ReadHeaderTimeout: time.Minute,
		TLSConfig: &tls.Config{Certificates: []tls.Certificate{serving}},
	}
	c.closeAtEnd(server)
	c.reconcile("kubelet server", func() error { return server.ListenAndServeTLS("", "") })
	c.reconcile("kubelet", k.sync)
}

func (k *kubelet) sync() error {
	k.mu.Lock()
	defer k.mu.Unlock()
	current := k.pods.all()
	for name, p := range k.started {
		if now := current[name]; now == nil || now.UID != p.meta.UID {
			p.stop()
			delete(k.started, name)
		} else if now.DeletionTimestamp != nil {
			p.stop()
		}
	}
	for name, now := range current {
		if now.Spec.NodeName == "" || k.started[name] != nil {
			continue
		}
		k.lastIP = k.lastIP.Next()
		ctx, stop := context.WithCancel(k.t.Context())
		p := &pod{kubelet: k, meta: now.ObjectMeta, spec: now.Spec, ip: k.lastIP.String(), stop: stop, volumes: map[string]string{}}
		k.started[name] = p
		k.workers.Go(func() { p.run(ctx) })
	}
	return nil
}

func (k *kubelet) handler(serve func(*container, http.ResponseWriter, *http.Request)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		k.mu.Lock()
		p := k.started[r.PathValue("pod")]
		k.mu.Unlock()
		if p == nil || !p.created.Load() {
			http.Error(w, "the container is waiting to start", http.StatusBadRequest)
			return
		}
		serve(p.containers[r.PathValue("container")], w, r)
	}
}

func (c *container) serveLogs(w http.ResponseWriter, _ *http.Request) {
	log, _ := os.ReadFile(c.logPath()) // missing until the process starts
	_, _ = w.Write(log)
}

// serveExec implements the v5.channel.k8s.io protocol, without standard input.
func (c *container) serveExec(w http.ResponseWriter, r *http.Request) {
	websocket.Server{Handler: func(conn *websocket.Conn) {
		cmd := c.command(c.t.Context(), r.URL.Query()["command"])
		cmd.Stdout, cmd.Stderr = channel{conn, 1}, channel{conn, 2}
		status := meta.Status{Status: meta.StatusSuccess}
		if err := cmd.Run(); err != nil {
			status = meta.Status{Status: meta.StatusFailure, Message: err.Error()}
		}
		_ = json.NewEncoder(channel{conn, 3}).Encode(status)
		_ = conn.Close()
	}}.ServeHTTP(w, r)
}

type channel struct {
	conn *websocket.Conn
	id   byte
}

func (c channel) Write(data []byte) (int, error) {
	return len(data), websocket.Message.Send(c.conn, append([]byte{c.id}, data...))
}
