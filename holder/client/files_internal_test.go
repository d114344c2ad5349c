package client

import (
	"cmp"
	"crypto/x509"
	"encoding/base64"
	"encoding/binary"
	"encoding/json"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"unicode/utf16"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/base/smallfile"
	"github.com/leasenode/leasenode/internal/base/tlsfiles"
)

// fileTable is clients/testdata/files.json, which explains its fields.
type fileTable struct {
	Clean, Parts map[string]string
	Cases        []fileCase
	Trust        []struct {
		Text    string
		Trusted bool
	}
}

type fileCase struct {
	Name, Encoding, Error string
	Files, Replace        []string
	Text                  *string
	Size                  int
}

func (table fileTable) write(t *testing.T, file string, c fileCase) (path string) {
	text := strings.ReplaceAll(*cmp.Or(c.Text, new("{clean}")), "{clean}", table.Clean[file])
	for name, part := range table.Parts {
		text = strings.ReplaceAll(text, "{"+name+"}", part)
	}
	if c.Replace != nil {
		text = regexp.MustCompile(c.Replace[0]).ReplaceAllLiteralString(text, c.Replace[1])
	}
	var content []byte
	var err error
	switch c.Encoding {
	case "utf-16le":
		content, err = binary.Append(nil, binary.LittleEndian, utf16.Encode([]rune(text)))
	case "base64":
		content, err = base64.StdEncoding.DecodeString(text)
	case "latin1":
		for _, r := range text {
			content = append(content, byte(r))
		}
	default:
		content = []byte(text)
	}
	require.NoError(t, err)
	content = append(content, strings.Repeat(" ", max(0, c.Size-len(content)))...)
	path = filepath.Join(t.TempDir(), file)
	require.NoError(t, os.WriteFile(path, content, 0o600))
	return path
}

func TestInvalidTokenFileKeepsThePreviousToken(t *testing.T) {
	var reports []error
	source := &tokenSource{
		path:          filepath.Join(t.TempDir(), "token"),
		readFile:      smallfile.ReadToken,
		onReloadError: func(err error) { reports = append(reports, err) },
	}
	for _, step := range [][2]string{{"a", "a"}, {"b\x00", "a"}, {"b\nb", "a"}, {"", "a"}, {"c", "c"}} {
		require.NoError(t, os.WriteFile(source.path, []byte(step[0]), 0o600))
		token, err := source.read()
		require.NoError(t, err)
		require.Equal(t, step[1], token)
	}
	require.Len(t, reports, 1)
	require.ErrorContains(t, reports[0], source.path)
}

func TestMissingTokenFileIsReportedOnceAndMayAppear(t *testing.T) {
	var reports []error
	source := &tokenSource{
		path:          filepath.Join(t.TempDir(), "token"),
		readFile:      smallfile.ReadToken,
		onReloadError: func(err error) { reports = append(reports, err) },
	}
	require.NoError(t, source.check())
	_, err := source.read()
	require.ErrorContains(t, err, source.path)
	require.Equal(t, []error{err}, reports)

	require.NoError(t, os.WriteFile(source.path, []byte("a"), 0o600))
	_, err = source.read()
	require.NoError(t, err)
}

// Nodes, proxies and the CLI load their files with the same code.
func TestFilesAsUsersSaveThem(t *testing.T) {
	text, err := os.ReadFile("../../clients/testdata/files.json")
	require.NoError(t, err)
	var table fileTable
	require.NoError(t, json.Unmarshal(text, &table))
	clean := tlsfiles.Files{
		CA:   table.write(t, "ca", fileCase{}),
		Cert: table.write(t, "cert", fileCase{}),
		Key:  table.write(t, "key", fileCase{}),
	}
	want, err := tlsfiles.Open(clean, nil)
	require.NoError(t, err)

	chain, err := x509.ParseCertificates(slices.Concat(want.Client().Certificates[0].Certificate...))
	require.NoError(t, err)
	intermediates := x509.NewCertPool()
	intermediates.AddCert(chain[1])
	for _, c := range table.Trust {
		got, err := tlsfiles.Open(tlsfiles.Files{CA: table.write(t, "ca", fileCase{Text: &c.Text})}, nil)
		require.NoError(t, err)
		_, err = chain[0].Verify(x509.VerifyOptions{Roots: got.Client().RootCAs, Intermediates: intermediates})
		require.Equal(t, c.Trusted, err == nil, "%s: %v", c.Text, err)
	}

	for _, c := range table.Cases {
		for _, file := range c.Files {
			t.Run(c.Name+"/"+file, func(t *testing.T) {
				path := table.write(t, file, c)
				files, token := clean, &tokenSource{fixed: "secret", readFile: smallfile.ReadToken}
				*map[string]*string{"ca": &files.CA, "cert": &files.Cert, "key": &files.Key, "token": &token.path}[file] = path
				got, err := tlsfiles.Open(files, nil)
				err = cmp.Or(err, token.check())
				if c.Error != "" {
					require.ErrorContains(t, err, path)
					require.Contains(t, strings.ReplaceAll(err.Error(), path, ""), c.Error)
					return
				}
				require.NoError(t, err)
				require.Equal(t, want.Client().Certificates[0].Certificate, got.Client().Certificates[0].Certificate)
				require.True(t, want.Client().RootCAs.Equal(got.Client().RootCAs))
				header, err := token.GetRequestMetadata(t.Context())
				require.NoError(t, err)
				require.Equal(t, "Bearer secret", header["authorization"])
			})
		}
	}
}
