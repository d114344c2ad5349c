// Package etcdmember embeds an etcd member, so that the benchmarks do not need etcd installed. A
// benchmark re-executes itself with [Member.Args], and the child calls [Run].
//
// Apart from names, addresses, TLS, the data directory and an optional election timeout, it uses etcd's
// defaults, including fsync.
package etcdmember

import (
	"errors"
	"flag"
	"fmt"
	"net/url"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"go.etcd.io/etcd/api/v3/version"
	"go.etcd.io/etcd/server/v3/embed"

	"github.com/leasenode/leasenode/internal/base/tlsfiles"
)

// Command is the first argument of a member process.
const Command = "etcd-member"

// Version returns the etcd version.
func Version() string { return version.Version }

// Member is the configuration of a member.
type Member struct {
	Name    string
	DataDir string
	// ClientAddr and PeerAddr are advertised: host:port.
	ClientAddr, PeerAddr string
	// ClientListen and PeerListen are where it listens: host:port.
	ClientListen, PeerListen string
	// Cluster lists all members: name=URL, separated by commas.
	Cluster string
	// TLS, if set, is for mutual TLS with clients and between members.
	TLS tlsfiles.Files
	// ElectionTimeout, unless it is zero, also sets the heartbeat interval, to a tenth of it.
	ElectionTimeout time.Duration
}

// Args returns the arguments of the process.
func (m Member) Args() []string {
	return []string{
		Command, "--name", m.Name, "--data-dir", m.DataDir,
		"--client-addr", m.ClientAddr, "--peer-addr", m.PeerAddr, "--cluster", m.Cluster,
		"--client-listen", m.ClientListen, "--peer-listen", m.PeerListen,
		"--tls-cert", m.TLS.Cert, "--tls-key", m.TLS.Key, "--tls-ca", m.TLS.CA,
		"--election-timeout", m.ElectionTimeout.String(),
	}
}

// IsMember reports whether args, which exclude the executable name, start a member.
func IsMember(args []string) bool { return len(args) > 0 && args[0] == Command }

// Run serves until the member fails or gets SIGTERM, on which it stops gracefully, as etcd does. It never
// returns nil.
func Run(args []string) error {
	m, err := parse(args)
	if err != nil {
		return fmt.Errorf("run an etcd member: %w", err)
	}
	server, err := embed.StartEtcd(m.config())
	if err != nil {
		return fmt.Errorf("start etcd member %s: %w", m.Name, err)
	}
	defer server.Close()
	terminated := make(chan os.Signal, 1)
	signal.Notify(terminated, syscall.SIGTERM)
	select {
	case err = <-server.Err():
	case <-terminated:
		err = errors.New("terminated")
	}
	return fmt.Errorf("etcd member %s stopped: %w", m.Name, err)
}

func parse(args []string) (Member, error) {
	var m Member
	flags := flag.NewFlagSet(Command, flag.ContinueOnError)
	flags.StringVar(&m.Name, "name", "", "the member's name")
	flags.StringVar(&m.DataDir, "data-dir", "", "its data directory")
	flags.StringVar(&m.ClientAddr, "client-addr", "", "the address that it advertises to clients")
	flags.StringVar(&m.ClientListen, "client-listen", "", "where it listens for clients, host:port")
	flags.StringVar(&m.PeerAddr, "peer-addr", "", "the address that it advertises to other members")
	flags.StringVar(&m.PeerListen, "peer-listen", "", "where it listens for other members, host:port")
	flags.StringVar(&m.Cluster, "cluster", "", "all members, name=URL")
	flags.StringVar(&m.TLS.Cert, "tls-cert", "", "its certificate; empty for no TLS")
	flags.StringVar(&m.TLS.Key, "tls-key", "", "the key of the certificate")
	flags.StringVar(&m.TLS.CA, "tls-ca", "", "the CA of members and clients")
	flags.DurationVar(&m.ElectionTimeout, "election-timeout", 0, "the election timeout; 0 for the default")
	if err := flags.Parse(args[1:]); err != nil {
		return Member{}, err
	}

	required := map[string]string{
		"name":        m.Name,
		"data-dir":    m.DataDir,
		"client-addr": m.ClientAddr,
		"peer-addr":   m.PeerAddr,
		"cluster":     m.Cluster,
	}
	for name, value := range required {
		if strings.TrimSpace(value) == "" {
			return Member{}, fmt.Errorf("--%s is empty", name)
		}
	}
	return m, nil
}

func (m Member) config() *embed.Config {
	config := embed.NewConfig()
	config.Name = m.Name
	config.Dir = m.DataDir
	if m.ElectionTimeout > 0 {
		config.ElectionMs = uint(m.ElectionTimeout.Milliseconds())
		config.TickMs = config.ElectionMs / 10
	}
	client := url.URL{Scheme: "http", Host: m.ClientAddr}
	peer := url.URL{Scheme: "http", Host: m.PeerAddr}
	if m.TLS.Set() {
		client.Scheme = "https"
		peer.Scheme = "https"
		info := &config.ClientTLSInfo
		info.CertFile = m.TLS.Cert
		info.KeyFile = m.TLS.Key
		info.TrustedCAFile = m.TLS.CA
		info.ClientCertAuth = true
		config.PeerTLSInfo = *info
		// On a TLS port that it shares with HTTP, etcd serves gRPC through net/http, which is slower.
		config.ListenClientHttpUrls = []url.URL{{Scheme: "https", Host: "127.0.0.1:0"}}
	}

	config.ListenClientUrls = []url.URL{{Scheme: client.Scheme, Host: m.ClientListen}}
	config.AdvertiseClientUrls = []url.URL{client}
	config.ListenPeerUrls = []url.URL{{Scheme: peer.Scheme, Host: m.PeerListen}}
	config.AdvertisePeerUrls = []url.URL{peer}
	config.InitialCluster = m.Cluster
	return config
}
