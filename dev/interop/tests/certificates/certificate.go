// Encodes and signs certificates by hand, because x509.CreateCertificate refuses to produce most invalid ones.

package main

import (
	"bytes"
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	cryptorand "crypto/rand"
	"crypto/rsa"
	_ "crypto/sha1" // For certificates with a weak signature.
	"crypto/x509"
	"encoding/asn1"
	"fmt"
	"time"
)

// der returns one element. Strings hold bytes here, so that + concatenates elements.
func der(tag byte, content string) string {
	switch size := len(content); {
	case size < 0x80:
		return string([]byte{tag, byte(size)}) + content
	case size < 0x100:
		return string([]byte{tag, 0x81, byte(size)}) + content
	default:
		return string([]byte{tag, 0x82, byte(size >> 8), byte(size)}) + content
	}
}

func sequence(content string) string { return der(0x30, content) }

func integer(value int) string { return string(must(asn1.Marshal(value))) }

func oid(arcs ...int) string { return string(must(asn1.Marshal(asn1.ObjectIdentifier(arcs)))) }

func utcTime(t time.Time) string { return der(0x17, t.Format("060102150405Z0700")) }

func commonName(value string) string { return sequence(der(0x31, sequence(oid(2, 5, 4, 3)+value))) }

const (
	null    = "\x05\x00"
	derTrue = "\x01\x01\xff"
)

// A signer is a key and the way in which it signs.
type signer struct {
	key       crypto.Signer
	algorithm string // The content of the AlgorithmIdentifier.
	options   crypto.SignerOpts
}

func ed25519Signer(seed byte) signer {
	return signer{ed25519.NewKeyFromSeed(bytes.Repeat([]byte{seed}, 32)), oid(1, 3, 101, 112), crypto.Hash(0)}
}

func pss(saltBytes int) string {
	sha256 := sequence(oid(2, 16, 840, 1, 101, 3, 4, 2, 1) + null)
	mask := sequence(oid(1, 2, 840, 113549, 1, 1, 8) + sha256)
	return oid(1, 2, 840, 113549, 1, 1, 10) + sequence(der(0xa0, sha256)+der(0xa1, mask)+der(0xa2, integer(saltBytes)))
}

var (
	rsa1024 = must(rsa.GenerateKey(cryptorand.Reader, 1024))
	rsa2048 = must(rsa.GenerateKey(cryptorand.Reader, 2048))
	p256    = must(ecdsa.GenerateKey(elliptic.P256(), cryptorand.Reader))
	p384    = must(ecdsa.GenerateKey(elliptic.P384(), cryptorand.Reader))

	levelSigners = []signer{ed25519Signer(0), ed25519Signer(1), ed25519Signer(2), ed25519Signer(3), ed25519Signer(4)}
	otherSigners = []signer{
		{p256, oid(1, 2, 840, 10045, 4, 3, 2), crypto.SHA256},
		{p256, oid(1, 2, 840, 10045, 4, 3, 2) + null, crypto.SHA256},
		{p256, oid(1, 2, 840, 10045, 4, 3, 4), crypto.SHA512},
		{p256, oid(1, 2, 840, 10045, 4, 1), crypto.SHA1},
		{p256, oid(1, 2, 840, 113549, 1, 1, 11) + null, crypto.SHA256},
		{p384, oid(1, 2, 840, 10045, 4, 3, 3), crypto.SHA384},
		{rsa1024, oid(1, 2, 840, 113549, 1, 1, 11) + null, crypto.SHA256},
		{rsa2048, oid(1, 2, 840, 113549, 1, 1, 13), crypto.SHA512},
		{rsa2048, oid(1, 2, 840, 113549, 1, 1, 5) + null, crypto.SHA1},
		{rsa2048, pss(32), &rsa.PSSOptions{SaltLength: 32, Hash: crypto.SHA256}},
		{rsa2048, pss(20), &rsa.PSSOptions{SaltLength: 20, Hash: crypto.SHA256}},
	}
)

func (s signer) sign(message []byte) string {
	if hash := s.options.HashFunc(); hash != 0 {
		state := hash.New()
		state.Write(message)
		message = state.Sum(nil)
	}
	return string(must(s.key.Sign(cryptorand.Reader, message, s.options)))
}

type extension struct {
	id, critical, value string
}

// A certificate holds its fields as encoded elements.
type certificate struct {
	version, serial, subject, notBefore, notAfter string

	issuer     *certificate
	signer     signer
	publicKey  string // Replaces the key of signer, if set.
	extensions []extension
	isDamaged  bool // One byte is changed before signing.
	encoded    []byte
}

// The last arc of the extensions under 2.5.29.
const (
	subjectKeyID       = 14
	keyUsage           = 15
	alternativeName    = 17
	basicConstraints   = 19
	nameConstraints    = 30
	distributionPoints = 31
	policies           = 32
	policyMappings     = 33
	authorityKeyID     = 35
	policyConstraints  = 36
	extendedKeyUsage   = 37
	inhibitAnyPolicy   = 54
)

// newCertificate returns a valid leaf (level 0) or CA. It is self-signed if issuer is nil.
func newCertificate(level int, issuer *certificate) *certificate {
	c := &certificate{
		version:   der(0xa0, integer(2)),
		serial:    integer(1000 + level),
		subject:   commonName(der(0x0c, fmt.Sprint("level ", level))),
		notBefore: utcTime(now.Add(-24 * time.Hour)),
		notAfter:  utcTime(now.Add(24 * time.Hour)),
		issuer:    issuer,
		signer:    levelSigners[level],
	}
	if issuer == nil {
		c.issuer = c
	}
	if level == 0 {
		c.set(alternativeName, "", sequence(der(0x82, "a.example.org")))
	} else {
		c.set(basicConstraints, derTrue, sequence(derTrue))
	}
	return c
}

// set adds or replaces an extension.
func (c *certificate) set(arc int, critical, value string) {
	c.remove(arc)
	c.extensions = append(c.extensions, extension{oid(2, 5, 29, arc), critical, value})
}

func (c *certificate) remove(arc int) {
	var kept []extension
	for _, e := range c.extensions {
		if e.id != oid(2, 5, 29, arc) {
			kept = append(kept, e)
		}
	}
	c.extensions = kept
}

func (c *certificate) encode() []byte {
	if c.encoded != nil {
		return c.encoded
	}
	if c.publicKey == "" {
		c.publicKey = string(must(x509.MarshalPKIXPublicKey(c.signer.key.Public())))
	}
	extensions := ""
	for _, e := range c.extensions {
		extensions += sequence(e.id + e.critical + der(0x04, e.value))
	}
	if extensions != "" {
		extensions = der(0xa3, sequence(extensions))
	}
	algorithm := sequence(c.issuer.signer.algorithm)
	fields := []byte(c.version + c.serial + algorithm + c.issuer.subject + sequence(c.notBefore+c.notAfter) +
		c.subject + c.publicKey + extensions)
	if c.isDamaged {
		// Half of the changes hit the extensions.
		span := pick(len(fields), len(extensions)+1)
		target := &fields[len(fields)-1-random.Intn(span)]
		*target = pick(*target^(1<<random.Intn(8)), *target+1, *target-1, byte(random.Intn(256)), 0, 0x80)
	}
	signed := sequence(string(fields))
	c.encoded = []byte(sequence(signed + algorithm + der(0x03, "\x00"+c.issuer.signer.sign([]byte(signed)))))
	return c.encoded
}
