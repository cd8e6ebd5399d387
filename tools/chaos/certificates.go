package main

// Mutual TLS for clients and peers, from one CA.

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"net"
	"os"
	"time"
)

// The path of a certificate and its key, without their extensions.
type identity string

const (
	caIdentity     identity = "/run/ca"
	clientIdentity identity = "/run/client"
)

func (i identity) certFile() string { return string(i) + ".crt" }
func (i identity) keyFile() string  { return string(i) + ".key" }

func (m *member) identity() identity { return identity("/run/" + m.String()) }

func (i identity) load() tls.Certificate {
	pair, err := tls.LoadX509KeyPair(i.certFile(), i.keyFile())
	must(err)
	return pair
}

// issue writes a new key and certificate. It has no common name, because grpc-proxy refuses one.
func (i identity) issue(addresses ...net.IP) {
	key := writeNewKey(i.keyFile())
	template := &x509.Certificate{
		Subject:               pkix.Name{Organization: []string{string(i)}},
		NotBefore:             time.Now().Add(-time.Hour),
		NotAfter:              time.Now().AddDate(1, 0, 0),
		IPAddresses:           addresses,
		BasicConstraintsValid: true,
	}

	issuer := tls.Certificate{Leaf: template, PrivateKey: key}
	if i == caIdentity {
		template.IsCA = true
		template.KeyUsage = x509.KeyUsageCertSign
	} else {
		issuer = caIdentity.load()
		template.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth}
	}

	der, err := x509.CreateCertificate(rand.Reader, template, issuer.Leaf, key.Public(), issuer.PrivateKey)
	must(err)
	replacePEM(i.certFile(), "CERTIFICATE", der)
}

func writeNewKey(path string) *ecdsa.PrivateKey {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	must(err)
	der, err := x509.MarshalECPrivateKey(key)
	must(err)

	replacePEM(path, "EC PRIVATE KEY", der)
	return key
}

func replacePEM(path, kind string, der []byte) {
	must(os.WriteFile(path+".new", pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}), 0o600))
	must(os.Rename(path+".new", path))
}

func (m *member) issueCertificate() { m.identity().issue(net.ParseIP(m.ip())) }

// renewCertificate returns when both of the member's ports present a new certificate.
func (m *member) renewCertificate() {
	m.issueCertificate()
	renewed := m.identity().load().Leaf

	for _, port := range []int{clientPort, peerPort} {
		until(fmt.Sprint("the new certificate on ", m.address(port)), func() error {
			connection, err := tls.DialWithDialer(&net.Dialer{Timeout: requestTimeout}, "tcp", m.address(port), clientTLS())
			if err != nil {
				return err
			}
			defer connection.Close()

			if !connection.ConnectionState().PeerCertificates[0].Equal(renewed) {
				return errors.New("the old certificate is still presented")
			}
			return nil
		})
	}
}

// clientTLS returns nil if the cluster does not use TLS.
func clientTLS() *tls.Config {
	if !conditions.tls {
		return nil
	}

	roots := x509.NewCertPool()
	roots.AddCert(caIdentity.load().Leaf)
	return &tls.Config{RootCAs: roots, Certificates: []tls.Certificate{clientIdentity.load()}}
}

// clientTLSFlags returns the flags of etcdctl and grpc-proxy.
func clientTLSFlags() []string {
	if !conditions.tls {
		return nil
	}
	return []string{"--cacert", caIdentity.certFile(), "--cert", clientIdentity.certFile(), "--key", clientIdentity.keyFile()}
}

func (m *member) tlsFlags() (flags []string) {
	if !conditions.tls {
		return nil
	}

	for _, prefix := range []string{"--", "--peer-"} {
		flags = append(flags, prefix+"client-cert-auth", prefix+"trusted-ca-file", caIdentity.certFile(),
			prefix+"cert-file", m.identity().certFile(), prefix+"key-file", m.identity().keyFile())
	}
	return flags
}
