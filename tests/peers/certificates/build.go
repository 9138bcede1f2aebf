package main

// Go's own builder of certificates refuses to make odd ones, so this file writes their bytes.

import (
	"bytes"
	"crypto"
	"crypto/tls"
	"crypto/x509"
	"encoding/asn1"
	"maps"
	"slices"
	"time"
)

// A link describes one certificate.
type link struct {
	name       string
	key        key
	keyInfo    []byte // replaces the key's own
	version    int
	serial     int
	nameTag    byte
	days       [2]int
	hash       crypto.Hash
	salt       int
	names      [][]byte
	extensions map[string]extension
	repeated   [][]byte
	// changedName replaces its subject, also as the issuer of other links.
	changedName []byte
	// These change its bytes before and after the signature.
	changeBody, changeSigned func([]byte) []byte
}

type extension struct {
	isCritical bool
	value      []byte
}

// A plan describes a chain. The last link is the trusted one.
type plan struct {
	links    []*link
	isClient bool
	host     string
	// tamper changes which certificates are shown and trusted.
	tamper func(shown, trusted [][]byte) ([][]byte, [][]byte)
	// oddity changes a copy of a link in a way that is harmless, but that Go may refuse.
	oddity         func(*link)
	odd            int
	traits, causes []string
}

type built struct {
	shown   tls.Certificate
	trusted [][]byte
}

var null = []byte{5, 0}

func newLink(name string, key key) *link {
	return &link{name: name, key: key, version: 3, serial: 7, nameTag: 0x0c, days: [2]int{-1, 9}, hash: crypto.SHA256,
		extensions: map[string]extension{}}
}

func (p *plan) build(isOdd bool) built {
	links := slices.Clone(p.links)
	if isOdd && p.oddity != nil {
		odd := *links[p.odd]
		odd.extensions = maps.Clone(odd.extensions)
		p.oddity(&odd)
		links[p.odd] = &odd
	}
	var all [][]byte
	for at, link := range links {
		all = append(all, link.signedBy(links[min(at+1, len(links)-1)]))
	}
	shown, trusted := slices.Clone(all[:max(1, len(all)-1)]), all[len(all)-1:]
	if p.tamper != nil {
		shown, trusted = p.tamper(shown, trusted)
	}
	return built{tls.Certificate{Certificate: shown, PrivateKey: links[0].key.Signer}, trusted}
}

func (l *link) signedBy(signer *link) []byte {
	day := func(days int) []byte { return must(asn1.Marshal(time.Now().UTC().AddDate(0, 0, days))) }
	algorithm, keyInfo := signer.key.algorithm(l.hash, l.salt), l.keyInfo
	if keyInfo == nil {
		keyInfo = must(x509.MarshalPKIXPublicKey(l.key.Public()))
	}
	fields := [][]byte{integer(l.serial), algorithm, signer.subject(), sequence(day(l.days[0]), day(l.days[1])), l.subject(), keyInfo}
	if l.version > 1 {
		fields = slices.Insert(fields, 0, tagged(0xa0, integer(l.version-1)))
	}
	extensions := slices.Clone(l.repeated)
	if l.names != nil {
		extensions = append(extensions, extension{value: sequence(l.names...)}.encode("2.5.29.17"))
	}
	for _, id := range slices.Sorted(maps.Keys(l.extensions)) {
		extensions = append(extensions, l.extensions[id].encode(id))
	}
	if l.version == 3 && extensions != nil {
		fields = append(fields, tagged(0xa3, sequence(extensions...)))
	}
	signed := sequence(fields...)
	if l.changeBody != nil {
		signed = l.changeBody(signed)
		algorithm = namedAlgorithm(signed, algorithm)
	}
	whole := sequence(signed, algorithm, tagged(0x03, []byte{0}, signer.key.sign(signed, l.hash, l.salt)))
	if l.changeSigned != nil {
		return l.changeSigned(whole)
	}
	return whole
}

func (l *link) subject() []byte {
	if l.changedName != nil {
		return l.changedName
	}
	return sequence(tagged(0x31, sequence(oid("2.5.4.3"), tagged(l.nameTag, []byte(l.name)))))
}

func (e extension) encode(id string) []byte {
	if e.isCritical {
		return sequence(oid(id), must(asn1.Marshal(true)), tagged(0x04, e.value))
	}
	return sequence(oid(id), tagged(0x04, e.value))
}

func tagged(tag byte, parts ...[]byte) []byte {
	value := asn1.RawValue{Class: int(tag >> 6), IsCompound: tag&0x20 != 0, Tag: int(tag & 0x1f), Bytes: bytes.Join(parts, nil)}
	return must(asn1.Marshal(value))
}

func sequence(parts ...[]byte) []byte { return tagged(0x30, parts...) }

func integer(value int) []byte { return must(asn1.Marshal(value)) }

func oid(text string) []byte { return tagged(0x06, must(must(x509.ParseOID(text)).MarshalBinary())) }
