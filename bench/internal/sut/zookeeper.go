package sut

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
)

// zooKeeperJar is installed by the distribution's package. Its manifest lists its dependencies.
const zooKeeperJar = "/usr/share/java/zookeeper.jar"

// ErrNotInstalled means that an optional system is missing.
var ErrNotInstalled = errors.New("not installed")

// StartZooKeeper starts an ensemble of three, and returns when it is ready;
// [ErrNotInstalled] if there is no Java or no ZooKeeper from the system's packages.
func StartZooKeeper(ctx context.Context, home Home) (*Cluster, error) {
	java, err := exec.LookPath("java")
	if err != nil {
		return nil, fmt.Errorf("start ZooKeeper: java: %w", ErrNotInstalled)
	}
	if _, err := os.Stat(zooKeeperJar); err != nil {
		return nil, fmt.Errorf("start ZooKeeper: %s: %w", zooKeeperJar, ErrNotInstalled)
	}

	c, places, err := home.newCluster("ZooKeeper")
	if err != nil {
		return nil, err
	}
	c.probe = probeZooKeeper
	for i, m := range places {
		if err := writeEnsemble(m, i+1, places); err != nil {
			return nil, errors.Join(fmt.Errorf("start ZooKeeper: %w", err), c.Close())
		}
		c.addrs = append(c.addrs, m.client)
		c.commands = append(c.commands, m.command("ZooKeeper", java,
			"-cp", m.dir+":"+zooKeeperJar, "org.apache.zookeeper.server.quorum.QuorumPeerMain",
			filepath.Join(m.dir, "zoo.cfg")))
	}

	c, err = c.start(ctx)
	if err != nil {
		return nil, err
	}
	text, err := queryZooKeeper(ctx, c.addrs[0])
	if err != nil {
		return nil, errors.Join(err, c.Close())
	}
	c.version = zooKeeperVersion(text)
	return c, nil
}

// writeEnsemble writes the configuration of member id: ZooKeeper's sample settings, without the
// per-host connection limit and the admin server.
func writeEnsemble(m member, id int, places []member) error {
	data := filepath.Join(m.dir, "data")
	if err := os.MkdirAll(data, 0o755); err != nil {
		return err
	}
	var config strings.Builder
	host, port, err := net.SplitHostPort(m.client)
	if err != nil {
		return err
	}

	fmt.Fprintf(&config, "tickTime=2000\ninitLimit=10\nsyncLimit=5\nmaxClientCnxns=0\nadmin.enableServer=false\n")
	fmt.Fprintf(&config, "dataDir=%s\nclientPort=%s\nclientPortAddress=%s\n", data, port, host)
	for i, other := range places {
		_, election, err := net.SplitHostPort(other.election)
		if err != nil {
			return err
		}
		if other == m { // a member listens on the address in its own entry
			other.peer = m.peerListen
		}
		fmt.Fprintf(&config, "server.%d=%s:%s\n", i+1, other.peer, election)
	}

	const logging = "log4j.rootLogger=WARN, out\n" +
		"log4j.appender.out=org.apache.log4j.ConsoleAppender\n" +
		"log4j.appender.out.layout=org.apache.log4j.PatternLayout\n" +
		"log4j.appender.out.layout.ConversionPattern=%d %p %c %m%n\n"
	files := map[string]string{"zoo.cfg": config.String(), "data/myid": fmt.Sprintln(id), "log4j.properties": logging}
	for name, text := range files {
		if err := os.WriteFile(filepath.Join(m.dir, name), []byte(text), 0o644); err != nil {
			return err
		}
	}
	return nil
}

func probeZooKeeper(ctx context.Context, addr string) (role, error) {
	text, err := queryZooKeeper(ctx, addr)
	switch {
	case err != nil:
		return follows, err
	case strings.Contains(text, "Mode: leader"):
		return leads, nil
	case strings.Contains(text, "Mode: follower"):
		return follows, nil
	default:
		return follows, fmt.Errorf("unexpected status %q", strings.TrimSpace(text))
	}
}

// queryZooKeeper sends srvr, the four-letter command that is enabled by default.
func queryZooKeeper(ctx context.Context, addr string) (string, error) {
	conn, err := (&net.Dialer{}).DialContext(ctx, "tcp", addr)
	if err != nil {
		return "", err
	}
	defer func() { _ = conn.Close() }()
	if deadline, ok := ctx.Deadline(); ok {
		if err := conn.SetDeadline(deadline); err != nil {
			return "", err
		}
	}
	if _, err := io.WriteString(conn, "srvr"); err != nil {
		return "", err
	}
	text, err := io.ReadAll(io.LimitReader(conn, 1<<16))
	return string(text), err
}

// zooKeeperVersion extracts the version from a srvr response.
func zooKeeperVersion(text string) string {
	if match := regexp.MustCompile(`version: ([0-9.]+)`).FindStringSubmatch(text); match != nil {
		return match[1]
	}
	return "unknown"
}
