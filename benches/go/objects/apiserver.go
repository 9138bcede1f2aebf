// A real kube-apiserver on loopback, which stores its objects in the members of -urls.

package main

import (
	"bytes"
	"crypto/rand"
	"crypto/rsa"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"time"
)

// How long kube-apiserver may take to become ready.
const startMax = 3 * time.Minute

type apiServer struct {
	url, token string
	client     http.Client
	namespaces map[string]bool
	// Ends the process and removes its files.
	end func()
}

func startAPIServer() (*apiServer, error) {
	folder, err := os.MkdirTemp(filepath.Dir(*podsFile), "kube-apiserver")
	if err != nil {
		return nil, err
	}
	s := &apiServer{token: rand.Text(), namespaces: map[string]bool{}}
	// The server makes its own certificate, and listens only on loopback.
	s.client.Transport = &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}}
	s.client.Timeout = timeout
	flags, err := s.prepare(folder)
	if err != nil {
		return nil, err
	}
	var log bytes.Buffer
	process := exec.Command(*apiserver, flags...)
	process.Stderr, process.SysProcAttr = &log, &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := process.Start(); err != nil {
		return nil, fmt.Errorf("pods come from a real kube-apiserver: %w", err)
	}
	ended := make(chan error)
	go func() {
		process.Wait()
		close(ended)
	}()
	s.end = func() {
		process.Process.Kill()
		<-ended
		os.RemoveAll(folder)
	}
	for limit := time.After(startMax); s.call("kvbench", http.MethodGet, "/readyz", nil, nil) != nil; {
		select {
		case <-time.After(100 * time.Millisecond):
			continue
		case <-ended:
		case <-limit:
		}
		s.end()
		return nil, fmt.Errorf("kube-apiserver did not become ready: %s", log.Bytes()[max(0, log.Len()-2000):])
	}
	return s, nil
}

// Writes the server's files, chooses its port, and returns its flags.
func (s *apiServer) prepare(folder string) ([]string, error) {
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		return nil, err
	}
	free, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	s.url = "https://" + free.Addr().String()
	keyFile, tokenFile := filepath.Join(folder, "accounts.key"), filepath.Join(folder, "tokens.csv")
	keyText := pem.EncodeToMemory(&pem.Block{Type: "RSA PRIVATE KEY", Bytes: x509.MarshalPKCS1PrivateKey(key)})
	flags := []string{
		"--etcd-servers=" + *urls,
		"--bind-address=127.0.0.1",
		"--advertise-address=127.0.0.1",
		"--endpoint-reconciler-type=none",
		fmt.Sprint("--secure-port=", free.Addr().(*net.TCPAddr).Port),
		"--cert-dir=" + folder,
		"--token-auth-file=" + tokenFile,
		"--service-cluster-ip-range=10.96.0.0/16",
		"--service-account-issuer=https://kubernetes.default.svc",
		"--service-account-key-file=" + keyFile,
		"--service-account-signing-key-file=" + keyFile,
	}
	return flags, errors.Join(
		free.Close(),
		os.WriteFile(keyFile, keyText, 0o600),
		os.WriteFile(tokenFile, []byte(s.token+",admin,admin,system:masters\n"), 0o600))
}

// Creates a namespace with its default service account, as the controller manager would.
func (s *apiServer) ensureNamespace(name string) error {
	if s.namespaces[name] {
		return nil
	}
	s.namespaces[name] = true
	create := func(path, name string) error {
		return s.call("kvbench", http.MethodPost, "/api/v1/"+path, object{"metadata": object{"name": name}}, nil)
	}
	return errors.Join(create("namespaces", name), create("namespaces/"+name+"/serviceaccounts", "default"))
}

// Sends a request. Managed fields name the manager.
func (s *apiServer) call(manager, method, path string, body object, answer any) error {
	text, err := json.Marshal(body)
	if err != nil {
		return err
	}
	request, err := http.NewRequest(method, s.url+path, bytes.NewReader(text))
	if err != nil {
		return err
	}
	request.Header.Set("Authorization", "Bearer "+s.token)
	request.Header.Set("User-Agent", manager)
	request.Header.Set("Content-Type", "application/json")
	if method == http.MethodPatch {
		request.Header.Set("Content-Type", "application/strategic-merge-patch+json")
	}
	response, err := s.client.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if text, err = io.ReadAll(response.Body); err != nil {
		return err
	}
	if response.StatusCode >= http.StatusMultipleChoices {
		return fmt.Errorf("%s %s: %s: %s", method, path, response.Status, text)
	}
	if answer == nil {
		return nil
	}
	return json.Unmarshal(text, answer)
}
