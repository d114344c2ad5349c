package node

import (
	"context"
	"errors"
	"net/netip"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestExposureIsCheckedForEachPort(t *testing.T) {
	errNoHost := errors.New("no such host")
	lookup := func(_ context.Context, _, host string) ([]netip.Addr, error) {
		local := netip.MustParseAddr("::ffff:127.0.1.1")
		switch host {
		case "local":
			return []netip.Addr{local, netip.IPv6Loopback()}, nil
		case "mixed":
			return []netip.Addr{local, netip.MustParseAddr("192.0.2.1")}, nil
		}
		return nil, errNoHost
	}
	files := TLSFiles{Cert: "c", Key: "k", CA: "ca"}
	const local, network = "127.0.0.1:1", "192.0.2.1:1"
	for name, c := range map[string]struct {
		cfg  Config
		want []string // the ports that are rejected
	}{
		"loopback":          {cfg: Config{APIAddr: local, PeerAddr: "[::1]:1"}},
		"network":           {Config{APIAddr: network, PeerAddr: network}, []string{"api", "peer"}},
		"allowed":           {cfg: Config{APIAddr: network, PeerAddr: "unknown:1", AllowUnauthenticated: true}},
		"TLS":               {cfg: Config{APIAddr: network, PeerAddr: "unknown:1", TLS: files, PeerTLS: files}},
		"only client TLS":   {Config{APIAddr: network, PeerAddr: network, TLS: files}, []string{"peer"}},
		"only peer TLS":     {Config{APIAddr: network, PeerAddr: network, PeerTLS: files}, []string{"api"}},
		"optional peer TLS": {Config{APIAddr: local, PeerAddr: network, PeerTLS: files, PeerTLSMode: PeerTLSAllow}, []string{"peer"}},
		"no host":           {Config{APIAddr: local, APIListen: ":1", PeerAddr: local}, []string{"api"}},
		"wildcards":         {Config{APIAddr: local, APIListen: "0.0.0.0:1", PeerAddr: local, PeerListen: "[::]:1"}, []string{"api", "peer"}},
		"behind a tunnel":   {cfg: Config{APIAddr: network, APIListen: local, PeerAddr: network, PeerListen: local}},
		"host names":        {Config{APIAddr: "local:1", PeerAddr: "mixed:1"}, []string{"peer"}},
		"metrics":           {cfg: Config{APIAddr: local, PeerAddr: local, MetricsAddr: ":1"}},
	} {
		var got []string
		if err := c.cfg.checkExposure(t.Context(), lookup); err != nil {
			for _, err := range err.(interface{ Unwrap() []error }).Unwrap() {
				exposed, ok := errors.AsType[*ExposedError](err)
				require.True(t, ok, "%s: %v", name, err)
				got = append(got, exposed.Port)
			}
		}
		assert.Equal(t, c.want, got, name)
	}

	// DNS may recover, so this is no mistake in the flags.
	err := Config{APIAddr: "unknown:1", PeerAddr: local}.checkExposure(t.Context(), lookup)
	require.ErrorIs(t, err, errNoHost)
	require.NotErrorAs(t, err, new(*ExposedError))
}
