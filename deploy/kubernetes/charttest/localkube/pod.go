package localkube

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	core "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// refreshPeriod applies to mounted Secrets and ConfigMaps. A real kubelet takes about a minute.
const refreshPeriod = 10 * time.Second

type pod struct {
	*kubelet
	meta    meta.ObjectMeta
	spec    core.PodSpec
	ip      string
	stop    context.CancelFunc
	created atomic.Bool

	// Constant once created is true.
	volumes    map[string]string // host directories by name
	containers map[string]*container

	statusMu sync.Mutex
	statuses []core.ContainerStatus
}

// run runs the pod until ctx ends, and then confirms its deletion.
func (p *pod) run(ctx context.Context) {
	if p.retry(ctx, p.meta.Name, p.prepareVolumes) {
		if err := p.runContainers(ctx); err != nil {
			p.t.Errorf("%s: %v", p.meta.Name, err)
		}
	}
	<-ctx.Done()
	p.update("DELETE", "", object{"gracePeriodSeconds": 0, "preconditions": object{"uid": p.meta.UID}})
}

func (p *pod) runContainers(ctx context.Context) error {
	if len(p.spec.InitContainers) > 0 {
		return errors.New("init containers are not supported")
	}
	root := files{"etc/resolv.conf": []byte(resolvConf), "etc/hosts": []byte("127.0.0.1 localhost\n"), p.image.Entrypoint: nil}
	if err := errors.Join(root.write(p.root()), attach(p.ip)); err != nil {
		return err
	}
	p.containers = map[string]*container{}
	for i, spec := range p.spec.Containers {
		p.containers[spec.Name] = &container{pod: p, Container: spec, index: i}
		p.statuses = append(p.statuses, core.ContainerStatus{Name: spec.Name})
	}
	p.created.Store(true)
	p.workers.Go(func() {
		for sleep(ctx, refreshPeriod) {
			_ = p.refreshVolumes() // a pod keeps the files of a deleted source
		}
	})
	var running sync.WaitGroup
	for _, c := range p.containers {
		running.Go(func() { c.supervise(ctx) })
	}
	running.Wait()
	return detach(p.ip)
}

func (p *pod) root() string { return p.path("roots", p.ip) }

func (p *pod) field(ref *core.ObjectFieldSelector) string {
	fields := map[string]string{"metadata.name": p.meta.Name, "metadata.namespace": p.meta.Namespace}
	if ref == nil || fields[ref.FieldPath] == "" {
		p.t.Errorf("pod %s: unsupported source of a value: %v", p.meta.Name, ref)
		return ""
	}
	return fields[ref.FieldPath]
}

// publish sends the status of one container, and the resulting status of the pod.
func (p *pod) publish(index int, status core.ContainerStatus) {
	p.statusMu.Lock()
	defer p.statusMu.Unlock()
	p.statuses[index] = status
	phase := core.PodSucceeded
	ready := core.PodCondition{Type: core.PodReady, Status: core.ConditionTrue, LastTransitionTime: meta.Now()}
	for _, s := range p.statuses {
		if !s.Ready {
			ready.Status = core.ConditionFalse
		}
		if exit := s.State.Terminated; exit == nil {
			phase = core.PodRunning
		} else if exit.ExitCode != 0 && phase != core.PodRunning {
			phase = core.PodFailed
		}
	}
	p.update("PATCH", "/status", object{"metadata": object{"uid": p.meta.UID}, "status": core.PodStatus{
		Phase: phase, PodIP: p.ip, Conditions: []core.PodCondition{ready}, ContainerStatuses: p.statuses,
	}})
}

// update changes the pod's object, unless it is gone.
func (p *pod) update(method, subresource string, body object) {
	p.retry(p.t.Context(), p.meta.Name, func() error {
		if now := p.pods.all()[p.meta.Name]; now == nil || now.UID != p.meta.UID {
			return nil
		}
		if err := p.call(method, coreAPI+"pods/"+p.meta.Name+subresource, body, nil); !apierrors.IsNotFound(err) {
			return err
		}
		return nil
	})
}
