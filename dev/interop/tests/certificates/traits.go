// The ways in which a generated chain deviates from a plain, valid one.

package main

import (
	"crypto/elliptic"
	"crypto/x509"
	"net/netip"
	"strings"
	"time"
)

// A group adds one random trait to a scenario, usually to the certificate c.
type group struct {
	name      string
	maxTraits int
	apply     func(s *scenario, c *certificate)
}

var groups = []group{
	{"basic constraints", 3, varyBasicConstraints},
	{"key usage", 2, varyKeyUsage},
	{"extended key usage", 3, varyExtendedKeyUsage},
	{"validity", 2, varyValidity},
	{"other extension", 2, addExtension},
	{"encoding", 1, varyEncoding},
	{"key", 2, varyKey},
	{"host name", 1, varyHost},
	{"DNS constraints", 2, constrainDNS},
	{"IP constraints", 2, constrainIP},
	{"URI and email constraints", 2, constrainURIAndEmail},
	{"other names", 2, varyOtherNames},
	{"policies", 3, varyPolicies},
	{"chain building", 3, varyPaths},
}

// odd marks the scenario as one on which retcd may be stricter than Go, and picks one of the choices.
func (s *scenario) odd(choices ...string) string {
	s.unusual = true
	return pick(choices...)
}

// mostly picks one of the ordinary choices, or sometimes one of the odd ones.
func (s *scenario) mostly(ordinary []string, odd ...string) string {
	if random.Intn(5) == 0 {
		return s.odd(odd...)
	}
	return pick(ordinary...)
}

func maybeCritical() string { return pick("", derTrue) }

// several concatenates one to three elements.
func several(element func() string) string {
	list := ""
	for count := pick(1, 1, 2, 3); count > 0; count-- {
		list += element()
	}
	return list
}

func varyBasicConstraints(s *scenario, c *certificate) {
	limit := pick("", integer(0), integer(1), integer(2))
	value := s.mostly([]string{derTrue + limit, derTrue + limit, derTrue + limit, ""},
		integer(1), "\x01\x01\x00", "\x01\x01\x01", derTrue+integer(-1), derTrue+integer(1<<40), derTrue+"\x02\x02\x00\x01", derTrue+null)
	c.set(basicConstraints, maybeCritical(), sequence(value))
	if random.Intn(8) == 0 {
		c.remove(basicConstraints)
	}
}

func varyKeyUsage(s *scenario, c *certificate) {
	bits := s.mostly([]string{"\x02\x04", "\x01\x86", "\x07\x80", "\x05\xa0", "\x01\x02", "\x07\x00\x80"},
		"\x00", "\x00\x00", "\x07\x84", "\x08\x04", "\x00\x00\x04", "\x00\x80\x00\x04", "")
	c.set(keyUsage, maybeCritical(), der(0x03, bits))
}

func varyExtendedKeyUsage(s *scenario, c *certificate) {
	purpose := func(arc int) string { return oid(1, 3, 6, 1, 5, 5, 7, 3, arc) }
	known := []string{"", purpose(1), purpose(2), purpose(1) + purpose(2), purpose(3), oid(2, 5, 29, 37, 0), oid(1, 2, 3),
		oid(1, 3, 6, 1, 4, 1, 311, 10, 3, 3), oid(2, 16, 840, 1, 113730, 4, 1)}
	c.set(extendedKeyUsage, maybeCritical(), sequence(several(func() string {
		return s.mostly(known, null, der(0x06, ""), der(0x06, "\x2a\x80\x01"), der(0x06, "\x2a\x88\x80\x80\x80\x00"))
	})))
}

func varyValidity(s *scenario, c *certificate) {
	t := now.Add(pick(0, time.Second, -time.Second, 30*time.Minute, -30*time.Minute, 200000*time.Hour, -200000*time.Hour))
	generalized := func(layout string) string { return der(0x18, t.Format(layout)) }
	*pick(&c.notBefore, &c.notAfter) = s.mostly([]string{utcTime(t), generalized("20060102150405Z")},
		utcTime(t.In(time.FixedZone("", pick(3600, -3600, 2700, -2700, -5400)))), der(0x17, t.Format("0601021504Z")),
		der(0x17, t.Format("060102150405")), der(0x17, t.Format("060102150405")+"+0000"), der(0x17, "300230000000Z"),
		generalized("20060102150405.000Z"), generalized("200601021504Z"), generalized("20060102150405"),
		der(0x18, t.In(time.FixedZone("", pick(3600, -3600))).Format("20060102150405Z0700")))
}

func addExtension(s *scenario, c *certificate) {
	location := der(0x86, "http://ca.example.org/a")
	e := pick(
		extension{id: oid(1, 2, 3, 4), value: null},
		extension{id: oid(2, 5, 29, 18), value: sequence(location)},
		extension{id: oid(2, 16, 840, 1, 113730, 1, 1), value: der(0x03, "\x06\xc0")},
		extension{id: oid(2, 5, 29, subjectKeyID), value: der(0x04, "id")},
		extension{id: oid(2, 5, 29, authorityKeyID), value: sequence(der(0x80, pick("id", "other")))},
		extension{id: oid(2, 5, 29, distributionPoints), value: sequence(sequence(der(0xa0, der(0xa0, location))))},
		extension{id: oid(2, 5, 29, policies), value: sequence(sequence(oid(1, 2, 3)))},
		extension{id: oid(1, 3, 6, 1, 5, 5, 7, 1, 1), value: sequence(sequence(oid(1, 3, 6, 1, 5, 5, 7, 48, 1) + location))},
	)
	e.critical = s.mostly([]string{"", derTrue}, "\x01\x01\x00", "\x01\x01\x01")
	e.value = s.mostly([]string{e.value}, "", null, sequence(null), sequence(sequence(der(0xa0, der(0xa1, "")))), e.value+null)
	c.extensions = append(c.extensions, e)
}

func varyEncoding(s *scenario, c *certificate) {
	switch random.Intn(4) {
	case 0:
		c.serial = s.mostly([]string{integer(0), integer(-5), der(0x02, "\x00"+strings.Repeat("\xff", 20))},
			"\x02\x00", "\x02\x02\x00\x01", "\x02\x81\x01\x01")
	case 1:
		c.version = s.odd("", der(0xa0, integer(0)), der(0xa0, integer(1)), der(0xa0, integer(3)))
	case 2:
		c.version, c.extensions = "", nil
	default:
		c.subject = commonName(s.mostly(
			[]string{der(0x13, "*.a & b"), der(0x14, "\xe9"), der(0x16, "a@b"), der(0x1e, "\x00a"), der(0x12, "1 2"), der(0x0c, "é")},
			der(0x13, "a_b"), der(0x0c, "\xff"), der(0x16, "é"), der(0x1e, "a"), der(0x1e, "\xd8\x00"), der(0x12, "a"),
			der(0x1c, "\x00\x00\x00a"), integer(1), "\x0c\x81\x01a"))
	}
}

func varyKey(s *scenario, c *certificate) {
	info := func(algorithm, key string) string { return sequence(sequence(algorithm) + der(0x03, "\x00"+key)) }
	switch random.Intn(8) {
	case 0:
		c.signer = otherSigners[0]
		point := pick(string(elliptic.MarshalCompressed(p256, p256.X, p256.Y)), "\x04"+strings.Repeat("\x01", 64))
		c.publicKey = info(oid(1, 2, 840, 10045, 2, 1)+oid(1, 2, 840, 10045, 3, 1, 7), point)
	case 1:
		c.signer = otherSigners[7]
		c.publicKey = info(oid(1, 2, 840, 113549, 1, 1, 1), string(x509.MarshalPKCS1PublicKey(&rsa2048.PublicKey)))
	case 2:
		c.signer.algorithm += s.odd(null)
	default:
		c.signer = pick(otherSigners...)
	}
}

func dnsName(s *scenario) string {
	return der(0x82, s.mostly(
		[]string{"a.example.org", "A.Example.ORG", "b.example.org", "*.example.org", "b.a.example.org", "example.org", "badexample.org", "example.com"},
		"", "*", "*.org", "*a.example.org", "a.*.org", "a.example.org.", ".example.org", "a..example.org", "a b.example.org", "é.example.org", "10.0.0.1"))
}

func ipAddress(s *scenario) string {
	address := s.mostly([]string{"10.0.0.1", "10.1.2.3", "192.168.0.1", "fd00::1", "::1"}, "::ffff:10.0.0.1", "::ffff:192.168.0.1")
	return der(0x87, string(netip.MustParseAddr(address).AsSlice()))
}

func varyHost(s *scenario, _ *certificate) {
	s.host = pick("a.example.org", "A.EXAMPLE.org", "a.example.org.", "example.org", "c.b.example.org", "*.example.org",
		"10.0.0.1", "[::1]", "::ffff:10.0.0.1", "fd00::1", "level 0")
	s.chain[0].set(alternativeName, maybeCritical(), sequence(several(func() string { return pick(dnsName, ipAddress)(s) })))
}

// constrain gives c name constraints, and the leaf or an intermediate names to which they apply.
func constrain(s *scenario, c *certificate, base, name func(*scenario) string) {
	subtrees := func() string { return several(func() string { return sequence(base(s)) }) }
	permitted, excluded := der(0xa0, subtrees()), der(0xa1, subtrees())
	c.set(nameConstraints, maybeCritical(), sequence(s.mostly([]string{permitted, excluded, permitted + excluded},
		permitted, excluded, "", der(0xa0, "")+excluded, excluded+permitted, der(0xa0, sequence(base(s)+der(0x80, "\x01"))))))
	s.host = ""
	pick(s.chain[0], s.chain[0], pick(s.chain...)).set(alternativeName, maybeCritical(), sequence(several(func() string { return name(s) })))
}

func constrainDNS(s *scenario, c *certificate) {
	constrain(s, c, func(s *scenario) string {
		return der(0x82, s.mostly([]string{"example.org", ".example.org", "EXAMPLE.org", "a.example.org", ".a.example.org", "org", "example.com", ""},
			".", "example.org.", "..org", "*.example.org", "a b", "é"))
	}, dnsName)
}

func constrainIP(s *scenario, c *certificate) {
	constrain(s, c, func(s *scenario) string {
		prefix := netip.MustParsePrefix(s.mostly([]string{"10.0.0.0/8", "10.0.0.0/24", "9.0.0.0/8", "192.168.0.0/16", "0.0.0.0/0", "fd00::/8", "::/0"},
			"10.1.2.3/8", "192.168.0.9/24", "::ffff:10.0.0.0/104", "::ffff:0.0.0.0/8"))
		mask := make([]byte, prefix.Addr().BitLen()/8)
		for bit := 0; bit < prefix.Bits(); bit++ {
			mask[bit/8] |= 0x80 >> (bit % 8)
		}
		if random.Intn(20) == 0 {
			mask[len(mask)-1] |= 1
		}
		return der(0x87, string(prefix.Addr().AsSlice())+string(mask))
	}, ipAddress)
}

func constrainURIAndEmail(s *scenario, c *certificate) {
	constrain(s, c, func(*scenario) string {
		tree := pick("example.org", ".example.org", "EXAMPLE.org", "a.example.org", "a-example.org", "org", "example.com", "")
		return pick(der(0x86, tree), der(0x81, tree), der(0x81, pick("a@example.org", "A@example.org", "a@A.example.org")))
	}, func(s *scenario) string {
		host := s.mostly([]string{"example.org", "a.example.org", "A.Example.ORG", "b.a.example.org", "*.example.org", "badexample.org", "example.com"},
			"", "example.org.", "example.org@example.com", "example.com#example.org", "example.com\\.example.org", "%65xample.org")
		uri := pick("spiffe://", "https://example.org@", "//") + host + pick("", "/app", ":1", "?example.org")
		return pick(der(0x86, uri), der(0x81, pick("a@", "A@", "b@")+host))
	})
}

func varyOtherNames(s *scenario, c *certificate) {
	directory := der(0xa4, commonName(der(0x0c, "level 0")))
	constrain(s, c, func(s *scenario) string {
		return s.mostly([]string{der(0x82, "example.org"), der(0x82, "example.org"), directory},
			der(0x81, "example.org"), der(0x81, "a@example.org"), der(0x81, "@"), der(0x86, ".example.org"), der(0x86, "10.0.0.1"), der(0xa2, ""))
	}, func(s *scenario) string {
		email := s.mostly([]string{"a@example.org", "a.b+c@example.com"}, "a", "a..b@example.org", "\"a b\"@example.org", "a@example.org.")
		uri := s.mostly([]string{"spiffe://example.org/ns/a", "https://u:p@a.example.org:1/%41?q#f", "urn:uuid:1", "https://10.0.0.1/", "https://[::1]:1/", "a/b"},
			"", ":a", "1:a", "https://a b/", "https://a:b/", "https://a./", "https://a..b/", "https://a/%zz", "https://[a]/", "https://a/\n", "//a", "https://a.:1")
		return pick(der(0x81, email), der(0x86, uri), der(0x86, uri), directory, der(0xa0, oid(1, 2, 3)+der(0xa0, der(0x0c, "a"))), der(0x88, "\x2a\x03"))
	})
}

func varyPolicies(s *scenario, c *certificate) {
	one, two, anyPolicy := oid(1, 2, 3, 1), oid(1, 2, 3, 2), oid(2, 5, 29, policies, 0)
	for _, member := range s.chain {
		list := pick(sequence(one), sequence(one), sequence(two), sequence(one)+sequence(two), sequence(anyPolicy), sequence(anyPolicy))
		if random.Intn(8) > 0 {
			member.set(policies, maybeCritical(), sequence(list))
		}
	}
	critical := maybeCritical()
	skip := func() string { return pick("\x00", "\x00", "\x01", "\x02") }
	c.set(policyConstraints, critical, sequence(der(0x80, skip())+pick("", "", der(0x81, skip()))))
	switch other := pick(s.chain...); random.Intn(3) {
	case 0:
		other.set(inhibitAnyPolicy, critical, der(0x02, skip()))
	case 1:
		other.set(policyMappings, critical, sequence(several(func() string {
			return sequence(s.mostly([]string{one + two, two + one, one + one}, one+anyPolicy, anyPolicy+two, one))
		})))
	}
}

func varyPaths(s *scenario, c *certificate) {
	// A second certificate for the same subject, as during the rotation of a CA.
	twin := *c
	twin.serial = integer(7)
	twin.extensions = append([]extension(nil), c.extensions...)
	switch random.Intn(7) {
	case 0:
		twin.signer = ed25519Signer(9)
		s.roots = pick([]*certificate{&twin}, append(s.roots, &twin))
	case 1:
		s.roots = pick([]*certificate{c}, []*certificate{&twin}, append(s.roots, c))
	case 2:
		// Cross-signed, which can make a cycle.
		twin.issuer = pick(s.chain...)
		s.extra = append(s.extra, &twin)
	case 3:
		c.subject = c.issuer.subject
	case 4:
		c.issuer = pick(s.chain...)
	default:
		s.extra = append(s.extra, &twin)
		s.roots = pick(s.roots, append(s.roots, &twin))
		pick(varyValidity, varyBasicConstraints, varyExtendedKeyUsage, constrainDNS)(s, pick(c, &twin))
	}
}
