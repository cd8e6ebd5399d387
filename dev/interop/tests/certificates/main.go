// Generates certificate chains from a seed and prints the verdict of crypto/x509 on each, for mod.rs to compare with.
//
//	go run main.go certificate.go traits.go SEED COUNT
//
// Each line has five tab-separated fields: the verdict, the host name (empty for a client certificate), the presented
// certificates and the roots (both as comma-separated hexadecimal DER), and a description. The verdict is "reject",
// "accept", or "either" if Go accepts a chain on which retcd may be stricter.
//
// The seed determines the shape of all chains. RSA and ECDSA keys are new in each run.
package main

import (
	"bufio"
	"crypto/x509"
	"encoding/hex"
	"fmt"
	"log"
	"math/rand"
	"os"
	"strconv"
	"strings"
	"time"
)

// The time of verification, which mod.rs knows too.
var now = time.Unix(1893456000, 0).UTC()

var random *rand.Rand

func pick[T any](choices ...T) T {
	return choices[random.Intn(len(choices))]
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

// A scenario is one verification.
type scenario struct {
	chain   []*certificate // From the leaf to the root.
	extra   []*certificate // Presented in addition to the chain.
	roots   []*certificate
	host    string
	unusual bool // retcd may reject it although Go accepts it.
	notes   []string
}

func newScenario() *scenario {
	s := &scenario{host: pick("", "a.example.org"), chain: make([]*certificate, pick(1, 2, 2, 3, 3, 3, 4, 5))}
	var issuer *certificate
	for level := len(s.chain) - 1; level >= 0; level-- {
		issuer = newCertificate(level, issuer)
		s.chain[level] = issuer
	}
	s.roots = []*certificate{s.chain[len(s.chain)-1]}
	// Several traits of one group, so that they interact, and sometimes one of another group.
	group := pick(groups...)
	for count := 1 + random.Intn(group.maxTraits); count > 0; count-- {
		s.apply(group)
	}
	if random.Intn(4) == 0 {
		s.apply(pick(groups...))
	}
	if random.Intn(4) == 0 {
		pick(s.chain...).isDamaged = true
		s.unusual = true
		s.notes = append(s.notes, "damaged byte")
	}
	for _, c := range append(append(append([]*certificate{}, s.chain...), s.extra...), s.roots...) {
		// Go ignores the extensions of a version 1 certificate.
		s.unusual = s.unusual || c.version == "" && len(c.extensions) > 0
	}
	return s
}

func (s *scenario) apply(group group) {
	s.notes = append(s.notes, group.name)
	group.apply(s, pick(s.chain...))
}

// verify does what crypto/tls does with the certificates of a handshake.
func verify(presented, roots [][]byte, host string) error {
	options := x509.VerifyOptions{Roots: x509.NewCertPool(), Intermediates: x509.NewCertPool(), CurrentTime: now, DNSName: host}
	if host == "" {
		options.KeyUsages = []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}
	}
	for _, der := range roots {
		if root, err := x509.ParseCertificate(der); err == nil {
			options.Roots.AddCert(root)
		}
	}
	leaf, err := x509.ParseCertificate(presented[0])
	if err != nil {
		return err
	}
	for _, der := range presented[1:] {
		intermediate, err := x509.ParseCertificate(der)
		if err != nil {
			return err
		}
		options.Intermediates.AddCert(intermediate)
	}
	_, err = leaf.Verify(options)
	return err
}

func encodeAll(certificates []*certificate) (ders [][]byte, text string) {
	var texts []string
	for _, c := range certificates {
		ders = append(ders, c.encode())
		texts = append(texts, hex.EncodeToString(c.encode()))
	}
	return ders, strings.Join(texts, ",")
}

func (s *scenario) line() string {
	// The root may be presented too.
	count := len(s.chain) - random.Intn(2)
	if count == 0 {
		count = 1
	}
	list := append(s.chain[:count:count], s.extra...)
	others := list[1:]
	random.Shuffle(len(others), func(i, j int) { others[i], others[j] = others[j], others[i] })
	presented, presentedText := encodeAll(list)
	roots, rootsText := encodeAll(s.roots)
	verdict := "accept"
	if err := verify(presented, roots, s.host); err != nil {
		verdict = "reject"
		s.notes = append(s.notes, strconv.Quote(err.Error()))
	} else if s.unusual {
		verdict = "either"
	}
	return strings.Join([]string{verdict, s.host, presentedText, rootsText, strings.Join(s.notes, ", ")}, "\t")
}

func main() {
	if len(os.Args) != 3 {
		log.Fatal("arguments: SEED COUNT")
	}
	random = rand.New(rand.NewSource(must(strconv.ParseInt(os.Args[1], 10, 64))))
	output := bufio.NewWriter(os.Stdout)
	for count := must(strconv.Atoi(os.Args[2])); count > 0; count-- {
		must(fmt.Fprintln(output, newScenario().line()))
	}
	if err := output.Flush(); err != nil {
		log.Fatal(err)
	}
}
