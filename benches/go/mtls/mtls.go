// Package mtls has the flags with which a program of kvbench connects to an encrypted cluster.
package mtls

import (
	"crypto/tls"
	"crypto/x509"
	"flag"
	"os"
)

var (
	ca      = flag.String("ca", "", "file of the CA; without it, connections are not encrypted")
	cert    = flag.String("cert", "", "file of the client's certificate")
	keyFile = flag.String("key", "", "file of the client's key")
)

// Config reads the files that the flags name. It returns nil if they name none.
func Config() (*tls.Config, error) {
	if *ca == "" {
		return nil, nil
	}
	authority, err := os.ReadFile(*ca)
	if err != nil {
		return nil, err
	}
	trusted := x509.NewCertPool()
	trusted.AppendCertsFromPEM(authority)
	own, err := tls.LoadX509KeyPair(*cert, *keyFile)
	return &tls.Config{RootCAs: trusted, Certificates: []tls.Certificate{own}}, err
}
