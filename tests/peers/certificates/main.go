// Command certificates makes chains and keys at random, and shakes hands with each three times: with itself, which
// gives Go's verdict, and twice with the program at an address, once showing the chain and once judging it.
//
// Usage: certificates SEED COUNT ADDRESS [changed]
//
// With "changed", the chains have changed bytes, and are only shown.
//
// Each case is a line of JSON on stdout, written before its connections are opened.
package main

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"slices"
	"strconv"
	"syscall"
	"time"
)

// A meeting has the settings of a handshake that do not depend on the chain.
type meeting struct {
	IsClient             bool // whether the chain is the client's
	Host                 string
	ServerName           string // sent by a client that shows the chain
	Version              uint16
	Groups, ClientGroups []tls.CurveID // of Go as the server, and as the client
}

// A report is one line of the output.
type report struct {
	meeting
	Traits  []string
	Causes  []string // A refusal must contain one of these.
	Chain   string
	Key     string
	Trusted string
	// Go's errors; empty if it accepts. The second is for the same chain without its harmless oddities.
	Refusal      string
	PlainRefusal string
	// Whether Go can parse all certificates, and then the common name of the first one.
	IsReadable bool
	User       string
	// The CPU time of both ends of Go's own handshake.
	Nanoseconds time.Duration
}

func main() {
	seed, count := must(strconv.ParseUint(os.Args[1], 10, 64)), must(strconv.Atoi(os.Args[2]))
	random := rand.New(rand.NewPCG(seed, 0))
	keys := newKeys(random)
	own := must(net.Listen("tcp", "127.0.0.1:0"))
	server := (&plan{links: []*link{newLink("server", keys[0])}}).build(false)
	isChanged, draw := len(os.Args) > 4, newPlan
	if isChanged {
		draw = newChangedPlan
	}
	for range count {
		plan := draw(random, keys)
		meeting := newMeeting(random, plan)
		built := plan.build(true)
		line := report{
			meeting: meeting,
			Traits:  plan.traits,
			Causes:  plan.causes,
			Chain:   encode(built.shown.Certificate),
			Key:     plan.links[0].key.encode(random),
			Trusted: encode(built.trusted),
		}
		before := cpuTime()
		line.Refusal = meeting.verdict(own, built, server)
		line.Nanoseconds = cpuTime() - before
		if all := built.parse(); all != nil {
			line.IsReadable, line.User = true, all[0].Subject.CommonName
		}
		if !isChanged {
			line.PlainRefusal = meeting.verdict(own, plan.build(false), server)
		}
		check(json.NewEncoder(os.Stdout).Encode(line))
		// The other program sees these results at its end.
		_ = meeting.show(must(net.Dial("tcp", os.Args[3])), built)
		if !isChanged {
			_ = meeting.judge(must(net.Dial("tcp", os.Args[3])), built, server)
		}
	}
}

func cpuTime() time.Duration {
	var usage syscall.Rusage
	check(syscall.Getrusage(syscall.RUSAGE_SELF, &usage))
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}

// parse returns the shown certificates and then the trusted ones, or nil if Go cannot read one of them.
func (b built) parse() (all []*x509.Certificate) {
	for _, der := range slices.Concat(b.shown.Certificate, b.trusted) {
		parsed, err := x509.ParseCertificate(der)
		if err != nil {
			return nil
		}
		all = append(all, parsed)
	}
	return all
}

// isValid is Go's verdict on a chain without a handshake.
func (b built) isValid(p *plan) bool {
	all := b.parse()
	if all == nil {
		return false
	}
	options := x509.VerifyOptions{Roots: x509.NewCertPool(), Intermediates: x509.NewCertPool(), DNSName: p.host}
	options.Roots.AddCert(all[len(all)-1])
	for _, one := range all {
		options.Intermediates.AddCert(one)
	}
	_, err := all[0].Verify(options)
	return err == nil
}

func newMeeting(random *rand.Rand, plan *plan) meeting {
	m := meeting{
		IsClient:   plan.isClient,
		Host:       plan.host,
		ServerName: pick(random, "", "store.test", "store.test:2379", "127.0.0.1:2379", "[::1]x", "a b"),
		Version:    pick[uint16](random, tls.VersionTLS12, tls.VersionTLS13),
		Groups:     pick(random, nil, nil, []tls.CurveID{tls.CurveP256}, []tls.CurveID{tls.CurveP384}, []tls.CurveID{tls.CurveP521}),
	}
	m.ClientGroups = m.Groups
	if plan.links[0].key.name == "P-224" {
		m.Version = tls.VersionTLS12 // TLS 1.3 has no signature for this curve.
	} else if m.Groups == nil && m.Version == tls.VersionTLS13 && random.IntN(2) == 0 {
		m.ClientGroups = []tls.CurveID{pick(random, tls.X25519MLKEM768, tls.SecP256r1MLKEM768, tls.SecP384r1MLKEM1024)}
	}
	return m
}

// verdict lets Go meet itself.
func (m meeting) verdict(own net.Listener, chain, server built) string {
	go m.show(must(net.Dial("tcp", own.Addr().String())), chain)
	if err := m.judge(must(own.Accept()), chain, server); err != nil {
		return err.Error()
	}
	return ""
}

func (m meeting) show(conn net.Conn, chain built) error {
	config := &tls.Config{MaxVersion: m.Version, CurvePreferences: m.Groups}
	if !m.IsClient {
		config.Certificates = []tls.Certificate{chain.shown}
		return talk(tls.Server(conn, config))
	}
	config.ServerName, config.InsecureSkipVerify, config.CurvePreferences = m.ServerName, true, m.ClientGroups
	config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &chain.shown, nil }
	return talk(tls.Client(conn, config))
}

func (m meeting) judge(conn net.Conn, chain, server built) error {
	pool := x509.NewCertPool()
	for _, der := range chain.trusted {
		parsed, err := x509.ParseCertificate(der)
		if err != nil {
			conn.Close()
			return err
		}
		pool.AddCert(parsed)
	}
	config := &tls.Config{MaxVersion: m.Version, CurvePreferences: m.Groups}
	if m.IsClient {
		config.Certificates = []tls.Certificate{server.shown}
		config.ClientCAs, config.ClientAuth = pool, tls.RequireAndVerifyClientCert
		return talk(tls.Server(conn, config))
	}
	config.RootCAs, config.ServerName, config.CurvePreferences = pool, m.Host, m.ClientGroups
	return talk(tls.Client(conn, config))
}

// talk sends a byte and reads one, because a client of TLS 1.3 learns only then that it is refused.
func talk(conn *tls.Conn) error {
	_, err := conn.Write([]byte{1})
	if err == nil {
		_, err = io.ReadFull(conn, make([]byte, 1))
	}
	// Closing with unread bytes would reset the connection before the other end has read an alert.
	raw := conn.NetConn().(*net.TCPConn)
	_ = raw.CloseWrite()
	_, _ = io.Copy(io.Discard, raw)
	raw.Close()
	return err
}

func encode(certificates [][]byte) (text string) {
	for _, der := range certificates {
		text += string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}))
	}
	return text
}

func pick[T any](random *rand.Rand, all ...T) T { return all[random.IntN(len(all))] }

func must[T any](value T, err error) T {
	check(err)
	return value
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}
