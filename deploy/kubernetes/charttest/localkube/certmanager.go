package localkube

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"net"
	"strings"
	"time"

	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
)

type certificate struct {
	meta.ObjectMeta `json:"metadata"`
	Spec            certificateSpec
}

type certificateSpec struct {
	SecretName, CommonName string
	DNSNames, Usages       []string
	IPAddresses            []net.IP
	IsCA                   bool
	IssuerRef              struct{ Name string }
}

type issuer struct {
	meta.ObjectMeta `json:"metadata"`
	Spec            struct {
		CA *struct{ SecretName string } // nil if self-signed
	}
}

// startCertManager issues Certificates from self-signed and CA Issuers. Like cert-manager, it
// replaces a Secret when the specification changes, and keeps it when the Certificate is deleted.
func startCertManager(c *Cluster) {
	certificates := watch[certificate](c, c.Define("cert-manager.io", "Certificate"))
	issuers := watch[issuer](c, c.Define("cert-manager.io", "Issuer"))
	c.reconcile("cert-manager", func() error {
		for _, certificate := range certificates.all() {
			if from := issuers.all()[certificate.Spec.IssuerRef.Name]; from != nil {
				if err := c.issue(certificate.Spec, from); err != nil {
					return err
				}
			}
		}
		return nil
	})
}

// Define installs version v1 of a custom resource, without a schema, and returns its API path.
func (c *Cluster) Define(group, kind string) string {
	plural := strings.ToLower(kind) + "s"
	schema := object{"openAPIV3Schema": object{"type": "object", "x-kubernetes-preserve-unknown-fields": true}}
	c.check(c.call("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", object{
		"metadata": object{"name": plural + "." + group},
		"spec": object{
			"group": group, "scope": "Namespaced", "names": object{"kind": kind, "plural": plural},
			"versions": []object{{"name": "v1", "served": true, "storage": true, "schema": schema}},
		},
	}, nil))
	path := "/apis/" + group + "/v1/namespaces/default/" + plural
	c.await(path)
	return path
}

func (c *Cluster) issue(spec certificateSpec, from *issuer) error {
	secrets, method, path := c.secrets.all(), "POST", coreAPI+"secrets"
	metadata := meta.ObjectMeta{Name: spec.SecretName, Annotations: map[string]string{"spec": fmt.Sprint(spec)}}
	if old := secrets[spec.SecretName]; old != nil {
		if old.Annotations["spec"] == metadata.Annotations["spec"] {
			return nil
		}
		method, path, metadata.ResourceVersion = "PUT", path+"/"+old.Name, old.ResourceVersion
	}
	var ca files
	if from.Spec.CA != nil {
		secret := secrets[from.Spec.CA.SecretName]
		if secret == nil {
			return nil
		}
		ca = secret.Data
	}
	data, err := spec.sign(ca)
	if err != nil {
		return err
	}
	return c.call(method, path, object{"metadata": metadata, "data": data}, nil)
}

// sign returns the contents of a TLS Secret. If ca is nil, the certificate is self-signed.
func (s certificateSpec) sign(ca files) (files, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	template := &x509.Certificate{
		Subject: pkix.Name{CommonName: s.CommonName}, DNSNames: s.DNSNames, IPAddresses: s.IPAddresses,
		NotBefore: time.Now(), NotAfter: time.Now().AddDate(0, 0, 90),
		IsCA: s.IsCA, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageDigitalSignature,
	}
	if s.IsCA {
		template.KeyUsage |= x509.KeyUsageCertSign
	}
	for _, usage := range s.Usages {
		switch usage {
		case "server auth":
			template.ExtKeyUsage = append(template.ExtKeyUsage, x509.ExtKeyUsageServerAuth)
		case "client auth":
			template.ExtKeyUsage = append(template.ExtKeyUsage, x509.ExtKeyUsageClientAuth)
		}
	}
	parent := tls.Certificate{Leaf: template, PrivateKey: key}
	if ca != nil {
		if parent, err = ca.keyPair(); err != nil {
			return nil, err
		}
	}
	der, err := x509.CreateCertificate(rand.Reader, template, parent.Leaf, key.Public(), parent.PrivateKey)
	if err != nil {
		return nil, err
	}
	private, err := x509.MarshalECPrivateKey(key)
	secret := files{"tls.crt": encodePEM("CERTIFICATE", der), "tls.key": encodePEM("EC PRIVATE KEY", private)}
	if ca == nil {
		ca = secret
	}
	secret["ca.crt"] = ca["tls.crt"]
	return secret, err
}

func (f files) keyPair() (tls.Certificate, error) { return tls.X509KeyPair(f["tls.crt"], f["tls.key"]) }

func encodePEM(kind string, der []byte) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der})
}
