package main

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	system "crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"math/big"
	"math/rand/v2"
)

type key struct {
	crypto.Signer
	name string
}

var curves = map[string]string{
	"P-224": "1.3.132.0.33", "P-256": "1.2.840.10045.3.1.7", "P-384": "1.3.132.0.34", "P-521": "1.3.132.0.35",
}

var ellipticCurves = []elliptic.Curve{elliptic.P256(), elliptic.P384(), elliptic.P521()}

// newKeys derives keys from the seed. Go's own generators ignore their source of randomness.
func newKeys(random *rand.Rand) (keys []key) {
	p256, p384, p521 := elliptic.P256(), elliptic.P384(), elliptic.P521()
	for _, curve := range []elliptic.Curve{p256, p256, p256, p256, elliptic.P224(), p384, p384, p521} {
		keys = append(keys, newKey(random, curve))
	}
	keys = append(keys, key{ed25519.NewKeyFromSeed(draw(random, ed25519.SeedSize)), "Ed25519"})
	for _, primes := range [][]int{{512, 512}, {768, 768}, {1024, 1024}, {1042, 1042}, {1280, 1280}, {704, 704, 704}} {
		private := newRSA(random, primes)
		keys = append(keys, key{private, fmt.Sprintf("RSA of %d bits and %d primes", private.N.BitLen(), len(primes))})
	}
	return keys
}

func newKey(random *rand.Rand, curve elliptic.Curve) key {
	secret := draw(random, (curve.Params().BitSize+7)/8)
	secret[0] = 0 // It stays below the curve's order, and has a short form.
	return key{must(ecdsa.ParseRawPrivateKey(curve, secret)), curve.Params().Name}
}

func newRSA(random *rand.Rand, sizes []int) *rsa.PrivateKey {
	one, order := big.NewInt(1), big.NewInt(1)
	private := &rsa.PrivateKey{PublicKey: rsa.PublicKey{N: big.NewInt(1), E: 65537}}
	for _, bits := range sizes {
		prime := new(big.Int).SetBytes(draw(random, bits/8-1))
		for _, bit := range []int{0, bits - 3, bits - 2, bits - 1} {
			prime.SetBit(prime, bit, 1)
		}
		for !prime.ProbablyPrime(0) || new(big.Int).Mod(prime, big.NewInt(65537)).Cmp(one) == 0 {
			prime.Add(prime, big.NewInt(2))
		}
		private.Primes = append(private.Primes, prime)
		private.N.Mul(private.N, prime)
		order.Mul(order, new(big.Int).Sub(prime, one))
	}
	private.D = new(big.Int).ModInverse(big.NewInt(65537), order)
	private.Precompute()
	return private
}

func draw(random *rand.Rand, count int) []byte {
	bytes := make([]byte, count)
	for at := range bytes {
		bytes[at] = byte(random.Uint32())
	}
	return bytes
}

// encode writes the key in one of the forms that Go reads, under any of the labels.
func (k key) encode(random *rand.Rand) string {
	forms := [][]byte{must(x509.MarshalPKCS8PrivateKey(k.Signer))}
	switch private := k.Signer.(type) {
	case *rsa.PrivateKey:
		forms = append(forms, x509.MarshalPKCS1PrivateKey(private))
	case *ecdsa.PrivateKey:
		secret, curve := must(private.Bytes()), tagged(0xa0, oid(curves[k.name]))
		forms = append(forms, must(x509.MarshalECPrivateKey(private)))
		// These lack the public half.
		for _, secret := range [][]byte{secret, secret[1:], append([]byte{0}, secret...)} {
			forms = append(forms, sequence(integer(1), tagged(0x04, secret), curve))
		}
	}
	label := pick(random, "PRIVATE KEY", "EC PRIVATE KEY", "RSA PRIVATE KEY", "ECDSA PRIVATE KEY")
	return string(pem.EncodeToMemory(&pem.Block{Type: label, Bytes: pick(random, forms...)}))
}

// algorithm names the signatures of this key with a hash. A salt of 0 means no PSS.
func (k key) algorithm(hash crypto.Hash, salt int) []byte {
	at := map[crypto.Hash]int{crypto.SHA256: 0, crypto.SHA384: 1, crypto.SHA512: 2, crypto.SHA224: 3, crypto.SHA1: 4}[hash]
	switch k.Signer.(type) {
	case ed25519.PrivateKey:
		return sequence(oid("1.3.101.112"))
	case *ecdsa.PrivateKey:
		return sequence(oid("1.2.840.10045.4." + []string{"3.2", "3.3", "3.4", "3.1", "1"}[at]))
	}
	if salt == 0 {
		return sequence(oid("1.2.840.113549.1.1."+[]string{"11", "12", "13", "14", "5"}[at]), null)
	}
	digest := sequence(oid(fmt.Sprint("2.16.840.1.101.3.4.2.", at+1)), null)
	mask := sequence(oid("1.2.840.113549.1.1.8"), digest)
	return sequence(oid("1.2.840.113549.1.1.10"), sequence(tagged(0xa0, digest), tagged(0xa1, mask), tagged(0xa2, integer(salt))))
}

func (k key) sign(message []byte, hash crypto.Hash, salt int) []byte {
	var options crypto.SignerOpts = hash
	switch k.Signer.(type) {
	case ed25519.PrivateKey:
		options = crypto.Hash(0)
	case *rsa.PrivateKey:
		if salt > 0 {
			options = &rsa.PSSOptions{SaltLength: salt, Hash: hash}
		}
	}
	return must(crypto.SignMessage(k.Signer, system.Reader, message, options))
}
