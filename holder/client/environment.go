package client

import (
	"cmp"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/leasenode/leasenode/internal/base/address"
	"github.com/leasenode/leasenode/internal/base/setting"
	"github.com/leasenode/leasenode/lease"
)

// DialEnvironment is like [Dial], but takes its settings from the variables that the CLI reads: LEASENODE_ENDPOINTS, which
// is required, and LEASENODE_CLUSTER_ID, _TLS_CA, _TLS_CERT, _TLS_KEY and _TOKEN_FILE. The options override those,
// but an empty [WithClusterID] does not.
//
// It returns a [*lease.InvalidError] for a variable that is empty, or has a trace of its file, such as quotes or a comment.
// LEASENODE_LITERAL=true allows such traces.
func DialEnvironment(options ...Option) (*Client, error) {
	var endpoints, clusterID, tokenFile string
	var files TLSFiles
	for _, s := range []struct {
		flag  string
		value *string
	}{
		{"endpoints", &endpoints},
		{"cluster-id", &clusterID},
		{"token-file", &tokenFile},
		{"tls-ca", &files.CA},
		{"tls-cert", &files.Cert},
		{"tls-key", &files.Key},
	} {
		value, problem := readVariable(os.Environ(), s.flag)
		if problem != "" {
			return nil, &lease.InvalidError{Field: setting.Variable(s.flag), Problem: problem, Limit: "a valid value of the CLI's --" + s.flag}
		}
		*s.value = value
	}
	defaults := []Option{WithTLS(files), WithTokenFile(tokenFile)}
	pinUnlessPinned := func(c *conns) { c.pin.state.id = cmp.Or(c.pin.state.id, clusterID) }
	return Dial([]string{endpoints}, slices.Concat(defaults, options, []Option{pinUnlessPinned})...)
}

func readVariable(env []string, flag string) (value, problem string) {
	value, isSet, err := setting.Read(env, flag)
	literal, _ := setting.Lookup(env, setting.Variable(setting.Literal))
	isLiteral, _ := strconv.ParseBool(literal)
	checked := value
	if flag == "endpoints" { // line endings and spaces only separate those
		checked = strings.Join(address.Items(value), " ")
	}
	switch damage := setting.Damage(checked, setting.Name); {
	case err != nil:
		return "", fmt.Sprintf("is not set (%v)", err)
	case !isSet && flag == "endpoints":
		return "", "is not set"
	case isSet && checked == "": // that would turn TLS or the cluster's pin off
		return "", "is empty"
	case damage != "" && !isLiteral:
		return "", fmt.Sprintf("%q %s", address.Redact(value), damage)
	}
	return value, ""
}
