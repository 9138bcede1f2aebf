package main

// Draws the properties of a chain. Each property that can be a reason for a refusal names the words for that reason.

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rsa"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
)

const (
	keyUsage          = "2.5.29.15"
	basicConstraints  = "2.5.29.19"
	nameConstraints   = "2.5.29.30"
	policies          = "2.5.29.32"
	policyMappings    = "2.5.29.33"
	policyConstraints = "2.5.29.36"
	extendedKeyUsage  = "2.5.29.37"
	inhibitAnyPolicy  = "2.5.29.54"
	unknown           = "1.3.6.1.4.1.32473.1"
)

var isCA = []byte{1, 1, 0xff}

type planner struct {
	*plan
	random *rand.Rand
	keys   []key
	// Makes other reasons for a refusal rare, where they would hide the verdict on constraints.
	calm int
}

func newPlan(random *rand.Rand, keys []key) *plan {
	p := planner{&plan{isClient: random.IntN(2) == 0, traits: []string{}, causes: []string{}}, random, keys, 1}
	drawConstraints := pick(random, nil, nil, planner.drawNameConstraints, planner.drawNameConstraints, planner.drawPolicies)
	if drawConstraints != nil {
		p.calm = 8
	}
	for at := range pick(random, 1, 2, 2, 2, 3, 3, 4, 5) {
		p.links = append(p.links, newLink(fmt.Sprint("link ", at), pick(random, keys...)))
		p.note(p.links[at].key.name, "")
	}
	for at, link := range p.links {
		p.drawSignature(link, p.links[min(at+1, len(p.links)-1)].key)
		p.drawRole(link, at == 0)
		p.drawFaults(link)
	}
	p.drawNames()
	if drawConstraints != nil {
		drawConstraints(p)
	}
	p.drawTampering()
	p.drawOddity()
	return p.plan
}

func (p planner) note(trait, cause string) {
	p.traits = append(p.traits, trait)
	if cause != "" {
		p.causes = append(p.causes, cause)
	}
}

// has gives the chain a trait in one of so many draws.
func (p planner) has(draws int, trait, cause string) bool {
	if cause != "" {
		draws *= p.calm
	}
	if p.random.IntN(draws) > 0 {
		return false
	}
	p.note(trait, cause)
	return true
}

func (p planner) flip() bool { return p.random.IntN(2) == 0 }

func (p planner) drawSignature(l *link, signer key) {
	l.hash = pick(p.random, crypto.SHA256, crypto.SHA384, crypto.SHA512)
	private, isRSA := signer.Signer.(*rsa.PrivateKey)
	switch {
	case p.has(90, "SHA-1", "SHA-1"):
		l.hash = crypto.SHA1
	case p.has(90, "SHA-224", "SHA-224"):
		l.hash = crypto.SHA224
	case isRSA && private.Size() >= 2*l.hash.Size()+2 && p.has(3, "PSS", ""):
		l.salt = l.hash.Size()
	case isRSA && p.has(40, "PSS with a short salt", "RSA-PSS"):
		l.salt = 20
	}
	p.note(fmt.Sprint(signer.name, " signs with ", l.hash), "")
}

func (p planner) drawRole(l *link, isFirst bool) {
	switch {
	case isFirst && p.has(6, "a first certificate that is a CA", ""):
		l.extensions[basicConstraints] = extension{true, sequence(isCA)}
	case isFirst && p.flip(), !isFirst && p.has(50, "CA:FALSE", "is no authority"):
		l.extensions[basicConstraints] = extension{p.flip(), sequence()}
	case isFirst, p.has(50, "no basicConstraints", "is no authority"):
	case p.has(6, "pathlen", "pathlen"):
		l.extensions[basicConstraints] = extension{true, sequence(isCA, integer(p.random.IntN(3)))}
	default:
		l.extensions[basicConstraints] = extension{p.flip(), sequence(isCA)}
	}
	if p.has(14, "an old version", "is no authority") {
		l.version = pick(p.random, 1, 1, 1, 2)
		p.note("no room for names", "is valid for no name")
	}
	if p.has(30, "keyUsage without keyCertSign", "is no authority") {
		l.extensions[keyUsage] = extension{true, pick(p.random, tagged(0x03, []byte{5, 0xa0}), tagged(0x03, []byte{5, 0x20}))}
	} else if p.flip() {
		l.extensions[keyUsage] = extension{p.flip(), pick(p.random, tagged(0x03, []byte{2, 0x84}), tagged(0x03, []byte{0}))}
	}
	if p.has(5, "extendedKeyUsage", "extendedKeyUsage lacks") {
		server, client, all := oid("1.3.6.1.5.5.7.3.1"), oid("1.3.6.1.5.5.7.3.2"), oid(extendedKeyUsage+".0")
		usages := pick(p.random, sequence(server, client), sequence(client, server, oid(unknown)), sequence(all),
			sequence(oid(unknown), all), sequence(server), sequence(client), sequence(oid(unknown)), sequence())
		l.extensions[extendedKeyUsage] = extension{p.flip(), usages}
	}
}

func (p planner) drawFaults(l *link) {
	public, isEC := l.key.Public().(*ecdsa.PublicKey)
	point := func(curve, point []byte) []byte {
		return sequence(sequence(oid("1.2.840.10045.2.1"), curve), tagged(0x03, []byte{0}, point))
	}
	switch {
	case p.has(70, "expired", "expired at"):
		l.days = [2]int{-9, -1}
	case p.has(70, "early", "is valid only from"):
		l.days = [2]int{1, 9}
	case p.has(9, "valid for decades", ""):
		l.days = [2]int{-9000, 20000}
	case p.has(70, "an unknown critical extension", "critical extension"):
		l.extensions[unknown] = extension{true, null}
	case p.has(9, "an unknown extension", ""):
		l.extensions[unknown] = extension{false, null}
	case p.has(9, "critical policies", ""):
		l.extensions[policies] = extension{true, sequence(sequence(oid(unknown)))}
	case p.has(150, "a malformed extension", "malformed extension"):
		l.extensions[pick(p.random, keyUsage, extendedKeyUsage, nameConstraints, policyConstraints)] = extension{false, null}
	case l != p.links[len(p.links)-1] && p.has(150, "a critical key identifier", "as critical"):
		l.extensions["2.5.29.14"] = extension{true, tagged(0x04, []byte{1})}
	case isEC && p.has(150, "another curve", "secp256k1"):
		l.keyInfo = point(oid("1.3.132.0.10"), must(public.Bytes()))
	case isEC && p.has(150, "a compressed point", "compressed point"):
		l.keyInfo = point(oid(curves[l.key.name]), elliptic.MarshalCompressed(public.Curve, public.X, public.Y))
	}
}

func mail(text string) []byte { return tagged(0x81, []byte(text)) }
func dns(text string) []byte  { return tagged(0x82, []byte(text)) }
func uri(text string) []byte  { return tagged(0x86, []byte(text)) }

func address(texts ...string) []byte {
	var bytes []byte
	for _, text := range texts {
		bytes = append(bytes, netip.MustParseAddr(text).AsSlice()...)
	}
	return tagged(0x87, bytes)
}

func (p planner) drawNames() {
	hosts := []string{"etcd-0.etcd", "m1.Store.test", "10.0.0.1", "fd00::1", "a_b.etcd", "etcd", "1.2.3"}
	names := [][]byte{dns("*.etcd"), dns("M1.store.test"), address("10.0.0.1"), address("fd00::1"), dns("a_b.etcd"), dns("etcd"), dns("1.2.3")}
	at := p.random.IntN(len(hosts))
	p.host, p.links[0].names = hosts[at], [][]byte{names[at]}
	p.note("the name "+p.host, "")
	if p.has(6, "any host", ", but not for") {
		p.host = pick(p.random, append(hosts, "a.b.etcd", "x.etcd.", "m1.store.test.", "-a.etcd", "::ffff:10.0.0.1", "[fd00::1]")...)
	}
	names = append(names, dns("*.store.test"), dns("m*.store.test"), dns("*"), mail("ann@store.test"), mail("bob@m1.store.test"),
		uri("spiffe://store.test/a"), uri("https://ann@m1.store.test:1/"), tagged(0x88, []byte{1}))
	for range p.random.IntN(3) {
		link := pick(p.random, p.links[0], p.links[0], pick(p.random, p.links...))
		link.names = append(link.names, pick(p.random, names...))
	}
}

func (p planner) drawNameConstraints() {
	p.note("nameConstraints", "nameConstraints")
	// Names of one kind, and constraints that may apply to them.
	kind := pick(p.random,
		[2][][]byte{{dns("*.store.test"), dns("m2.store.test"), dns("store.test")},
			{dns("etcd"), dns(".etcd"), dns("STORE.test"), dns(".store.test"), dns("m2.store.test"), dns("ore.test"), dns("")}},
		[2][][]byte{{address("10.0.0.3"), address("fd00::2")},
			{address("10.0.0.0", "255.0.0.0"), address("10.0.0.2", "255.255.255.254"), address("fd00::", "ff00::")}},
		[2][][]byte{{mail("ann@store.test"), mail("Ann@store.test"), mail(`"ann"@store.test`), mail("bob@m1.store.test"), mail("store.test")},
			{mail("store.test"), mail(".store.test"), mail("ann@STORE.test"), mail("other.test")}},
		[2][][]byte{{uri("spiffe://Store.test/a"), uri("https://ann@m1.store.test:1/"), uri("https://a.test/@store.test"), uri("urn:a"), uri("https://10.0.0.1")},
			{uri("store.test"), uri(".store.test"), uri("other.test")}})
	p.links[0].names = append(p.links[0].names, pick(p.random, kind[0]...))
	all := kind[1]
	if p.has(9, "odd constraints", "") {
		all = append(all, tagged(0xa4, p.links[0].subject()), pick(p.random, dns("etcd."), address("10.0.0.0", "255.0.255.0"), uri("10.0.0.1")))
	}
	for range 1 + p.random.IntN(2) {
		var lists [][]byte
		for _, tag := range pick(p.random, []byte{0xa0}, []byte{0xa1}, []byte{0xa0, 0xa1}) {
			var subtrees [][]byte
			for range p.random.IntN(3) {
				subtrees = append(subtrees, sequence(pick(p.random, all...)))
			}
			lists = append(lists, tagged(tag, append(subtrees, sequence(pick(p.random, kind[1]...)))...))
		}
		pick(p.random, p.links...).extensions[nameConstraints] = extension{p.flip(), sequence(lists...)}
	}
}

func (p planner) drawPolicies() {
	p.note("policyConstraints", "policyConstraints")
	a, b, all := oid(unknown+".1"), oid(unknown+".2"), oid(policies+".0")
	count := func() []byte { return []byte{byte(p.random.IntN(3))} }
	for _, l := range p.links {
		if p.random.IntN(8) > 0 {
			own := pick(p.random, sequence(sequence(a)), sequence(sequence(b)), sequence(sequence(all)), sequence(sequence(a), sequence(all)))
			l.extensions[policies] = extension{p.flip(), own}
		}
		if p.flip() {
			limits := pick(p.random, sequence(tagged(0x80, count())), sequence(tagged(0x80, count()), tagged(0x81, count())))
			l.extensions[policyConstraints] = extension{p.flip(), limits}
		}
		if p.random.IntN(3) == 0 {
			l.extensions[policyMappings] = extension{p.flip(), sequence(pick(p.random, sequence(a, b), sequence(b, a)))}
		}
		if p.random.IntN(4) == 0 {
			l.extensions[inhibitAnyPolicy] = extension{p.flip(), tagged(0x02, count())}
		}
	}
}

func (p planner) drawTampering() {
	root := p.links[len(p.links)-1]
	// An authority with a key that no other has.
	other := func(name string, days int) []byte {
		l := newLink(name, newKey(p.random, elliptic.P256()))
		l.days[1], l.extensions[basicConstraints] = days, extension{true, sequence(isCA)}
		return l.signedBy(l)
	}
	type certificates = [][]byte
	switch {
	case p.has(30, "a stranger", "not among the trusted"):
		stranger := other("stranger", 9)
		p.tamper = func(shown, _ certificates) (certificates, certificates) { return shown, certificates{stranger} }
	case p.has(30, "a namesake", "two authorities with one name"):
		namesake := other(root.name, 9)
		p.tamper = func(shown, _ certificates) (certificates, certificates) { return shown, certificates{namesake} }
	case p.has(30, "only the first certificate", "not among the trusted"):
		p.tamper = func(shown, trusted certificates) (certificates, certificates) { return shown[:1], trusted }
	case p.has(9, "namesakes besides", ""):
		namesakes := certificates{other(root.name, 9), other(root.name, 0)}
		p.tamper = func(shown, trusted certificates) (certificates, certificates) {
			return shown, slices.Concat(namesakes, trusted)
		}
	case p.has(9, "the root is sent, in reverse order", ""):
		p.tamper = func(shown, trusted certificates) (certificates, certificates) {
			shown = slices.Concat(shown, trusted)
			slices.Reverse(shown[1:])
			return shown, trusted
		}
	// On a trusted certificate, kvd only warns of a critical key identifier.
	case !slices.Contains(p.traits, "a critical key identifier") && p.has(12, "an intermediate is trusted", ""):
		p.tamper = func(shown, _ certificates) (certificates, certificates) { return shown, shown[len(shown)-1:] }
	}
}

func (p planner) drawOddity() {
	p.odd = p.random.IntN(len(p.links))
	switch {
	case p.tamper != nil:
	case p.has(30, "a negative serial number", ""):
		p.oddity = func(l *link) { l.serial = -7 }
	case p.has(30, "an underscore in a printable string", ""):
		p.oddity = func(l *link) { l.name, l.nameTag = l.name+"_", 0x13 }
	case p.has(30, "an unknown extension twice", ""):
		twice := extension{false, null}.encode(unknown + ".9")
		p.oddity = func(l *link) { l.repeated = [][]byte{twice, twice} }
	case p.has(30, "malformed distribution points", ""):
		p.oddity = func(l *link) { l.extensions["2.5.29.31"] = extension{false, null} }
	case !slices.Contains(p.traits, "nameConstraints") && p.has(30, "a name that is not ASCII", ""):
		p.oddity = func(l *link) { l.names = append(slices.Clone(l.names), dns("bücher.test")) }
	}
}
