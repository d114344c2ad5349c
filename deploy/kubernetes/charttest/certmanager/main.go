// Command certmanager stands in for cert-manager in tests. It issues Certificates from self-signed
// and CA Issuers, through "kubectl proxy". It never renews or deletes a Secret.
package main

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"log"
	"net"
	"net/http"
	"time"
)

// files is the data of a Secret, by file name.
type files map[string][]byte

// certificate has the fields of cert-manager's Certificate resource that this command reads.
type certificate struct {
	Metadata struct{ Namespace, UID string }
	Spec     certificateSpec
}

type certificateSpec struct {
	SecretName, CommonName string
	DNSNames, Usages       []string
	IPAddresses            []net.IP
	IsCA                   bool
	IssuerRef              struct{ Name string }
}

func main() {
	issued := map[string]bool{} // by UID
	for range time.Tick(500 * time.Millisecond) {
		var list struct{ Items []certificate }
		if err := get("/apis/cert-manager.io/v1/certificates", &list); err != nil {
			log.Print(err)
		}
		for _, c := range list.Items {
			if issued[c.Metadata.UID] {
				continue
			}
			if err := c.issue(); err != nil { // its issuer may not exist yet
				log.Print(err)
				continue
			}
			issued[c.Metadata.UID] = true
		}
	}
}

// server is the address of "kubectl proxy".
const server = "http://127.0.0.1:8001"

func get(path string, into any) error {
	response, err := http.Get(server + path)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return fmt.Errorf("get %s: %s", path, response.Status)
	}
	return json.NewDecoder(response.Body).Decode(into)
}

// issue creates the Secret of c, unless it exists.
func (c certificate) issue() error {
	namespace := "/v1/namespaces/" + c.Metadata.Namespace
	var issuer struct {
		Spec struct{ CA *struct{ SecretName string } } // CA is nil if self-signed
	}

	if err := get("/apis/cert-manager.io"+namespace+"/issuers/"+c.Spec.IssuerRef.Name, &issuer); err != nil {
		return err
	}
	var ca struct{ Data files }
	if issuer.Spec.CA != nil {
		if err := get("/api"+namespace+"/secrets/"+issuer.Spec.CA.SecretName, &ca); err != nil {
			return err
		}
	}

	data, err := c.Spec.sign(ca.Data)
	if err != nil {
		return err
	}

	secret, err := json.Marshal(map[string]any{"metadata": map[string]string{"name": c.Spec.SecretName}, "data": data})
	if err != nil {
		return err
	}

	response, err := http.Post(server+"/api"+namespace+"/secrets", "application/json", bytes.NewReader(secret))
	if err != nil {
		return err
	}
	defer response.Body.Close()

	if response.StatusCode != http.StatusCreated && response.StatusCode != http.StatusConflict {
		return fmt.Errorf("create Secret %s: %s", c.Spec.SecretName, response.Status)
	}
	return nil
}

// sign returns the contents of a TLS Secret. If ca is nil, the certificate is self-signed.
func (s certificateSpec) sign(ca files) (files, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}

	template := &x509.Certificate{
		Subject:               pkix.Name{CommonName: s.CommonName},
		DNSNames:              s.DNSNames,
		IPAddresses:           s.IPAddresses,
		NotBefore:             time.Now(),
		NotAfter:              time.Now().AddDate(0, 0, 90),
		IsCA:                  s.IsCA,
		BasicConstraintsValid: true,
		KeyUsage:              x509.KeyUsageDigitalSignature,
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
		parent, err = tls.X509KeyPair(ca["tls.crt"], ca["tls.key"])
		if err != nil {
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

func encodePEM(kind string, der []byte) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der})
}
