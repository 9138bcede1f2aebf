package main

// Changes the bytes of a valid chain. Most changes are made to a tree of values, and before the signature, so that they
// pass the checks of lengths and signatures and reach the code behind them.

import (
	"bytes"
	"crypto/x509"
	"encoding/asn1"
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"strings"
)

// A node is a value in DER format.
type node struct {
	tag      byte
	content  []byte // comes before the children
	children []*node
	isPadded bool // whether its length has more bytes than it needs
}

// newChangedPlan draws a chain that Go accepts, and changes one of its certificates.
func newChangedPlan(random *rand.Rand, keys []key) *plan {
	// Fast keys leave time for more chains.
	if random.IntN(20) > 0 {
		keys = slices.DeleteFunc(slices.Clone(keys), func(k key) bool {
			return k.name != "P-256" && k.name != "Ed25519" && !strings.HasPrefix(k.name, "RSA of 1024")
		})
	}
	p := newPlan(random, keys)
	for p.tamper != nil || p.oddity != nil || !p.build(false).isValid(p) {
		p = newPlan(random, keys)
	}
	p.isClient = p.isClient || random.IntN(2) == 0
	// Each use starts from the same numbers, and the lengths of signatures have no effect on later chains.
	seed := random.Uint64()
	change := func(der []byte) []byte { return changed(rand.New(rand.NewPCG(seed, 0)), der) }
	l := pick(random, p.links[0], pick(random, p.links...))
	switch kind := random.IntN(50); {
	case kind == 0:
		p.traits = append(p.traits, "a costly stranger")
		p.makeCostly(random, keys)
	case kind < 3:
		p.traits = append(p.traits, "a changed envelope")
		l.changeSigned = change
	case kind < 16:
		p.traits = append(p.traits, "a changed name")
		l.changedName = change(richName(random, l.name))
	default:
		p.traits = append(p.traits, "a changed body")
		l.changeBody = change
		if slices.Contains(p.traits, "nameConstraints") && p.build(true).hasUnmaskedNetwork() {
			l.changeBody = nil
		}
	}
	return p
}

// hasUnmaskedNetwork finds a permitted network such as 10.0.1.0/8. Go sorts it by its address, so whether Go finds it
// depends on the other networks. kvd always applies it.
func (b built) hasUnmaskedNetwork() bool {
	return slices.ContainsFunc(b.parse(), func(one *x509.Certificate) bool {
		return slices.ContainsFunc(one.PermittedIPRanges, func(n *net.IPNet) bool { return !n.IP.Mask(n.Mask).Equal(n.IP) })
	})
}

// richName has several common names, so a parser that stops early finds another user.
func richName(random *rand.Rand, name string) []byte {
	attribute := func(id string, tag byte, text string) []byte { return sequence(oid(id), tagged(tag, []byte(text))) }
	last := pick(random, attribute("2.5.4.3", 0x0c, name), attribute("2.5.4.3", 0x13, name), attribute("2.5.4.3", 0x14, name+"\xfc"),
		attribute("2.5.4.3", 0x1e, "\x00a\x00\xfc"), attribute("2.5.4.3", 0x1e, "\x00a\x00\x00"))
	first, group := attribute("2.5.4.3", 0x0c, "root"), attribute("2.5.4.10", 0x0c, "group")
	return pick(random, sequence(tagged(0x31, first), tagged(0x31, group), tagged(0x31, last)), sequence(tagged(0x31, first, group, last)))
}

// makeCostly sends a large certificate, and many authorities that may all have signed it and each other.
func (p *plan) makeCostly(random *rand.Rand, keys []key) {
	first, root := p.links[0], p.links[len(p.links)-1]
	long := sequence(tagged(0x06, bytes.Repeat([]byte{0xff}, 24000), []byte{1}), tagged(0x04))
	first.version, first.repeated = 3, pick(random, nil, [][]byte{long}, slices.Repeat([][]byte{sequence(oid("1.2.3"), tagged(0x04))}, 3000))
	signer := newLink(first.name, pick(random, first.key, pick(random, keys...)))
	signer.extensions[basicConstraints] = extension{true, sequence(isCA)}
	first.hash, first.salt = signer.hash, 0
	above := pick(random, signer, newLink(root.name, keys[0]))
	shown := [][]byte{first.signedBy(signer)}
	for size := len(shown[0]); size < 60000 && len(shown) < 120; size += len(shown[len(shown)-1]) {
		signer.names = [][]byte{dns(fmt.Sprint("n", len(shown)))}
		shown = append(shown, signer.signedBy(above))
	}
	trusted := newLink(root.name, newKey(random, pick(random, ellipticCurves...)))
	trusted.extensions = signer.extensions
	p.tamper = func(_, _ [][]byte) ([][]byte, [][]byte) { return shown, [][]byte{trusted.signedBy(trusted)} }
}

// changed makes one or two changes to a value.
func changed(random *rand.Rand, der []byte) []byte {
	top := &node{children: parse(der)}
	for range pick(random, 1, 1, 1, 2) {
		var places [][2]*node
		top.walk(func(parent, child *node) { places = append(places, [2]*node{parent, child}) })
		// A second change to a repeated node would multiply the size.
		if places != nil && len(top.inside()) < 20000 {
			// The extensions come last, and have the most rules.
			place := places[max(random.IntN(len(places)), random.IntN(len(places)))]
			place[0].change(random, place[1], pick(random, places...)[1])
		}
	}
	der = top.inside()
	if len(der) > 0 && random.IntN(12) == 0 {
		der[random.IntN(len(der))] ^= 1 << random.IntN(8)
	}
	return der
}

// change changes a child, or its neighbourhood. The other node is from anywhere in the tree.
func (n *node) change(random *rand.Rand, child, other *node) {
	at, spot := slices.Index(n.children, child), random.IntN(len(child.content)+1)
	insert := func(nodes ...*node) { n.children = slices.Insert(n.children, at+random.IntN(2), nodes...) }
	frozen := func(n *node) *node { return &node{tag: n.tag, content: n.inside()} }
	telling := pick(random, []byte("\x00\x01\x7f\x80\xff .@*%:/\\\"[0Aa")...)
	switch kind := random.IntN(16); {
	case kind < 3 && spot < len(child.content):
		child.content[spot] = pick(random, telling, child.content[spot]^1<<random.IntN(8))
	case kind == 3 && spot < len(child.content):
		child.content = slices.Delete(child.content, spot, spot+1)
	case kind < 6 && child.children == nil:
		child.content = slices.Insert(child.content, spot, telling)
	case kind < 8:
		insert(&node{tag: pick(random, child.tag, child.tag, 0x05)})
	case kind == 8:
		child.tag ^= 1 << random.IntN(8)
	case kind == 9:
		child.tag = pick(random, other.tag, 0x0c, 0x13, 0x14, 0x16, 0x1a, 0x1e)
	case kind == 10:
		child.content, child.children = nil, nil
	case kind == 11:
		n.children = slices.Delete(n.children, at, at+1)
	case kind == 12:
		insert(frozen(pick(random, child, other)))
	case kind == 13:
		child.isPadded = true
	case kind == 14:
		insert(slices.Repeat([]*node{frozen(child)}, 25000/len(child.encode()))...)
	default:
		child.content = slices.Insert(child.content, spot, bytes.Repeat([]byte{telling}, pick(random, 5, 25000))...)
	}
}

// parse returns nil unless the bytes are values. Extensions and RSA keys are values inside strings.
func parse(der []byte) (nodes []*node) {
	for len(der) > 0 {
		var value asn1.RawValue
		rest, err := asn1.Unmarshal(der, &value)
		if err != nil || value.Tag >= 0x1f {
			return nil
		}
		n := &node{tag: der[0], content: slices.Clone(value.Bytes)}
		before := map[bool]int{true: 1}[n.tag == 0x03 && len(n.content) > 0]
		if value.IsCompound || n.tag == 0x03 || n.tag == 0x04 {
			if n.children = parse(n.content[before:]); n.children != nil {
				n.content = n.content[:before]
			}
		}
		nodes, der = append(nodes, n), rest
	}
	return nodes
}

func (n *node) walk(visit func(parent, child *node)) {
	for _, child := range n.children {
		visit(n, child)
		child.walk(visit)
	}
}

func (n *node) inside() []byte {
	all := slices.Clone(n.content)
	for _, child := range n.children {
		all = append(all, child.encode()...)
	}
	return all
}

func (n *node) encode() []byte {
	inside := n.inside()
	if size := len(inside); n.isPadded {
		return append([]byte{n.tag, 0x83, byte(size >> 16), byte(size >> 8), byte(size)}, inside...)
	}
	return append([]byte{n.tag}, sequence(inside)[1:]...)
}

// namedAlgorithm returns the algorithm in a changed body, because the envelope must repeat it.
func namedAlgorithm(body, usual []byte) []byte {
	for _, top := range parse(body) {
		if at := slices.IndexFunc(top.children, func(n *node) bool { return n.tag == 0x30 }); at >= 0 {
			return top.children[at].encode()
		}
	}
	return usual
}
