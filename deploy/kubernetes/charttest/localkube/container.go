package localkube

import (
	"context"
	"crypto/tls"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	core "k8s.io/api/core/v1"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
)

const restartDelay = 2 * time.Second

// container is a process with its pod's address, root directory and user.
type container struct {
	*pod
	core.Container
	index    int
	restarts int32
}

// supervise runs the container until ctx ends or the restart policy lets it stop.
func (c *container) supervise(ctx context.Context) {
	for policy := c.spec.RestartPolicy; ; c.restarts++ {
		code, err := c.runOnce(ctx)
		if err != nil && ctx.Err() == nil {
			c.t.Errorf("%s/%s: %v", c.meta.Name, c.Name, err)
		}
		if ctx.Err() != nil || policy == core.RestartPolicyNever || policy == core.RestartPolicyOnFailure && code == 0 {
			exit := &core.ContainerStateTerminated{ExitCode: int32(code), FinishedAt: meta.Now()}
			c.setStatus(core.ContainerStatus{State: core.ContainerState{Terminated: exit}})
			return
		}
		c.t.Logf("%s/%s exited with code %d", c.meta.Name, c.Name, code)
		waiting := &core.ContainerStateWaiting{Reason: "CrashLoopBackOff"}
		c.setStatus(core.ContainerStatus{State: core.ContainerState{Waiting: waiting}})
		sleep(ctx, restartDelay<<min(c.restarts, 5))
	}
}

func (c *container) setStatus(status core.ContainerStatus) {
	status.Name, status.RestartCount = c.Name, c.restarts
	c.publish(c.index, status)
}

// runOnce returns the exit code.
func (c *container) runOnce(ctx context.Context) (int, error) {
	log, err := os.OpenFile(c.logPath(), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return 1, err
	}
	defer log.Close()
	var probes sync.WaitGroup
	defer probes.Wait()
	ctx, stop := context.WithCancel(ctx)
	defer stop()

	args := slices.Concat(c.Command, c.Args)
	if c.Command == nil {
		args = slices.Insert(args, 0, c.image.Entrypoint)
	}
	for i := range args {
		args[i] = expand(args[i], c.environment())
	}
	cmd := c.command(ctx, args)
	cmd.Stdout, cmd.Stderr = log, log
	if err := cmd.Start(); err != nil {
		return 1, err
	}
	probes.Go(func() { c.monitor(ctx, stop) })
	_ = cmd.Wait()
	return cmd.ProcessState.ExitCode(), nil
}

// command returns a command that runs in the container. It sees the host's shared libraries,
// because test binaries may be dynamically linked.
func (c *container) command(ctx context.Context, args []string) *exec.Cmd {
	script := fmt.Sprintf(`
		bind() { mkdir -p ".$2"; mount --rbind -o "$3" "$1" ".$2"; }
		for dir in /dev /proc /lib /lib64 /usr/lib; do [ ! -e $dir ] || bind $dir $dir ro; done
		mount --bind %q .%q
	`, c.image.Binary, c.image.Entrypoint)
	for _, mount := range c.VolumeMounts {
		mode := "rw"
		if mount.ReadOnly {
			mode = "ro"
		}
		script += fmt.Sprintf("bind %q %q %s\n", c.volumes[mount.Name], mount.MountPath, mode)
	}
	user := c.spec.SecurityContext
	script += fmt.Sprintf(`exec chroot --userspec=+%d:+%d --groups=+%d . "$@"`, *user.RunAsUser, *user.RunAsGroup, *user.FSGroup)
	cmd := exec.CommandContext(ctx, "nsenter", append([]string{"--net=/run/netns/" + c.ip, "unshare", "--mount", "sh", "-ec", script, "sh"}, args...)...)
	cmd.Dir, cmd.Env = c.root(), c.environment()
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
	cmd.WaitDelay = time.Duration(*c.spec.TerminationGracePeriodSeconds) * time.Second
	return cmd
}

func (c *container) logPath() string { return c.path("logs", c.meta.Name+"."+c.Name+"@"+c.ip) }

func (c *container) environment() []string {
	env := []string{"PATH=/usr/sbin:/usr/bin:/sbin:/bin", "KUBERNETES_SERVICE_HOST=" + apiIP, "KUBERNETES_SERVICE_PORT=443"}
	for _, v := range c.Env {
		value := expand(v.Value, env)
		if v.ValueFrom != nil {
			value = c.field(v.ValueFrom.FieldRef)
		}
		env = append(env, v.Name+"="+value)
	}
	return slices.Concat(c.image.Env, env)
}

// expand replaces $(NAME) with the value of NAME in env.
func expand(text string, env []string) string {
	for _, variable := range env {
		name, value, _ := strings.Cut(variable, "=")
		text = strings.ReplaceAll(text, "$("+name+")", value)
	}
	return text
}

// monitor runs the container's probes until ctx ends.
func (c *container) monitor(ctx context.Context, kill func()) {
	status := core.ContainerStatus{State: core.ContainerState{Running: &core.ContainerStateRunning{StartedAt: meta.Now()}}}
	c.setStatus(status)
	if !c.probe(ctx, c.StartupProbe) {
		kill()
		return
	}
	c.workers.Go(func() {
		for c.probe(ctx, c.LivenessProbe) {
		}
		kill()
	})
	for ctx.Err() == nil {
		if ready := c.probe(ctx, c.ReadinessProbe); ready != status.Ready {
			status.Ready = ready
			c.setStatus(status)
		}
	}
}

// probe returns true at the first success, and false at the failure threshold or when ctx ends.
func (c *container) probe(ctx context.Context, probe *core.Probe) bool {
	if probe == nil {
		return sleep(ctx, interval)
	}
	get := probe.HTTPGet
	number := get.Port.IntVal
	for _, port := range c.Ports {
		if port.Name == get.Port.String() {
			number = port.ContainerPort
		}
	}
	client := http.Client{
		Timeout:   time.Duration(probe.TimeoutSeconds) * time.Second,
		Transport: &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, DisableKeepAlives: true},
	}
	for range probe.FailureThreshold {
		if !sleep(ctx, time.Duration(probe.PeriodSeconds)*time.Second) {
			break
		}
		if response, err := client.Get(fmt.Sprintf("%s://%s:%d%s", get.Scheme, c.ip, number, get.Path)); err == nil {
			_ = response.Body.Close()
			if response.StatusCode < http.StatusBadRequest {
				return true
			}
		}
	}
	return false
}
