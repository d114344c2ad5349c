package smallfile

import (
	"crypto"
	"crypto/x509"
	"encoding/asn1"
	"encoding/base64"
	"errors"
	"fmt"
	"io/fs"
	"math/big"
	"regexp"
	"slices"
	"strings"
)

// This file reads PEM files. It does not use encoding/pem, which skips a block that it cannot read, so that a stray
// character in a bundle would revoke a CA. The Python and TypeScript clients follow the same rules, and
// clients/testdata/files.json tests all three.

// block is a part of a PEM file from a BEGIN line to its END line.
type block struct {
	label     string
	line      int // of BEGIN
	encrypted bool
	der       []byte
}

// ReadCertificates returns the certificates of a PEM file, in order. There is at least one. It ignores keys and text
// between blocks, but rejects the whole file if a block is unreadable. Each error is an [*fs.PathError].
func ReadCertificates(path string) ([]*x509.Certificate, error) {
	return readPEM(new(Reader), path, parseCertificates)
}

// ReadBundle is like [ReadCertificates] for trusted CAs. It leaves out a CA with a negative serial number if there are
// others: bundles of public CAs have one, and it is intact, but Go cannot verify anything with it.
func (r *Reader) ReadBundle(path string) ([]*x509.Certificate, error) {
	return readPEM(r, path, func(blocks []block) ([]*x509.Certificate, error) {
		if usable := slices.DeleteFunc(slices.Clone(blocks), block.hasNegativeSerial); len(usable) > 0 {
			blocks = usable
		}
		return parseCertificates(blocks)
	})
}

// ReadKey is like [ReadCertificates], but returns the first private key, which must not be encrypted.
func ReadKey(path string) (crypto.Signer, error) { return readPEM(new(Reader), path, parseKey) }

// ReadKeyPair reads a certificate chain, and the key of its first certificate. The paths may be the same.
func ReadKeyPair(chainPath, keyPath string) ([]*x509.Certificate, crypto.Signer, error) {
	return new(Reader).ReadKeyPair(chainPath, keyPath)
}

// ReadKeyPair is like the function [ReadKeyPair].
func (r *Reader) ReadKeyPair(chainPath, keyPath string) ([]*x509.Certificate, crypto.Signer, error) {
	chain, err := readPEM(r, chainPath, parseCertificates)
	if err != nil {
		return nil, nil, err
	}
	key, err := readPEM(r, keyPath, parseKey)
	if err != nil {
		return nil, nil, err
	}
	public, ok := key.Public().(interface{ Equal(crypto.PublicKey) bool })
	if !ok || !public.Equal(chain[0].PublicKey) {
		return nil, nil, fmt.Errorf("the private key in %s does not match the first certificate in %s", keyPath, chainPath)
	}
	return chain, key, nil
}

// ReadPool returns the result of [Reader.ReadBundle] as a pool.
func ReadPool(path string) (*x509.CertPool, error) {
	certificates, err := new(Reader).ReadBundle(path)
	if err != nil {
		return nil, err
	}
	return Pool(certificates), nil
}

// Pool returns a pool with the given certificates.
func Pool(certificates []*x509.Certificate) *x509.CertPool {
	pool := x509.NewCertPool()
	for _, certificate := range certificates {
		pool.AddCert(certificate)
	}
	return pool
}

func readPEM[T any](r *Reader, path string, parse func([]block) (T, error)) (result T, err error) {
	text, err := r.ReadText(path)
	if err != nil {
		return result, err
	}
	blocks, err := splitBlocks(string(text))
	if err == nil {
		result, err = parse(blocks)
	}
	if err != nil {
		return result, &fs.PathError{Op: "read", Path: path, Err: err}
	}
	return result, nil
}

// splitBlocks returns all blocks of text. It ignores white space around lines, and lines that begin with "#".
func splitBlocks(text string) ([]block, error) {
	begin := regexp.MustCompile(`^-----BEGIN ([^-]+)-----$`)
	var blocks []block
	var open *block
	var body strings.Builder
	for i, line := range strings.Split(text, "\n") {
		line = strings.TrimSpace(line)
		switch {
		case strings.HasPrefix(line, "#"):
		case open == nil && begin.MatchString(line):
			open = &block{label: begin.FindStringSubmatch(line)[1], line: i + 1}
			open.encrypted = strings.HasPrefix(open.label, "ENCRYPTED")
			body.Reset()
		case open != nil && line == "-----END "+open.label+"-----":
			der, err := base64.StdEncoding.DecodeString(body.String())
			if err != nil {
				return nil, open.corrupt()
			}
			open.der = der
			blocks = append(blocks, *open)
			open = nil
		case strings.Contains(line, "-----BEGIN") || strings.Contains(line, "END CERTIFICATE"):
			return nil, fmt.Errorf("line %d: truncated or corrupt PEM block: "+
				"BEGIN and END must come in pairs, each on a line of its own", i+1)
		case open == nil: // text between blocks
		case strings.Contains(line, ":"): // a header
			open.encrypted = open.encrypted || strings.Contains(line, "ENCRYPTED")
		default:
			body.WriteString(strings.Join(strings.Fields(line), ""))
		}
	}
	if open != nil {
		return nil, open.corrupt()
	}
	return blocks, nil
}

func (b block) corrupt() error {
	return fmt.Errorf("line %d: truncated or corrupt PEM block", b.line)
}

func parseCertificates(blocks []block) (certificates []*x509.Certificate, err error) {
	for _, b := range blocks {
		if b.label == "PKCS7" {
			return nil, fmt.Errorf(`line %d: PKCS #7 is not supported: convert it with "openssl pkcs7 -print_certs"`, b.line)
		}
		if !strings.HasSuffix(b.label, "CERTIFICATE") {
			continue
		}
		certificate, err := x509.ParseCertificate(b.der)
		switch {
		case err == nil:
			certificates = append(certificates, certificate)
		case b.label == "TRUSTED CERTIFICATE":
			return nil, fmt.Errorf(`line %d: trust settings are not supported: remove them with "openssl x509"`, b.line)
		default:
			return nil, fmt.Errorf("%w: %w", b.corrupt(), err)
		}
	}
	if len(certificates) == 0 {
		return nil, errors.New("the file has no PEM certificate")
	}
	return certificates, nil
}

func (b block) hasNegativeSerial() bool {
	var certificate struct {
		Signed struct {
			Version int `asn1:"optional,explicit,tag:0"`
			Serial  *big.Int
		}
	}
	_, err := asn1.Unmarshal(b.der, &certificate)
	return err == nil && certificate.Signed.Serial.Sign() < 0
}

func parseKey(blocks []block) (crypto.Signer, error) {
	for _, b := range blocks {
		switch {
		case !strings.HasSuffix(b.label, "PRIVATE KEY"):
			continue
		case b.encrypted:
			return nil, errors.New(`the key is encrypted: remove its passphrase with "openssl pkey"`)
		}
		// As in crypto/tls, the label does not decide the format.
		if key, err := x509.ParseECPrivateKey(b.der); err == nil {
			return key, nil
		}
		if key, err := x509.ParsePKCS1PrivateKey(b.der); err == nil {
			return key, nil
		}
		key, _ := x509.ParsePKCS8PrivateKey(b.der) // its error would describe only the last attempt
		if signer, ok := key.(crypto.Signer); ok {
			return signer, nil
		}
		return nil, fmt.Errorf("line %d: corrupt or unsupported key: it must be RSA, ECDSA or Ed25519, "+
			"in PKCS #8, PKCS #1 or SEC 1 form", b.line)
	}
	return nil, errors.New("the file has no PEM private key")
}
