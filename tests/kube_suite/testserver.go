// Package testserver gives each of Kubernetes' storage tests a server process of its own. It takes
// the place of the package of this name in k8s.io/apiserver, which embeds an etcd.
//
// SUITE_SERVER names the program, SUITE_PROGRESS its flag for the time between progress
// notifications.
package testserver

import (
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/kubernetes"
	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/zap"
	storagetesting "k8s.io/apiserver/pkg/storage/testing"
)

// startTimeout is how long a server may take until it answers a read.
const startTimeout = 60 * time.Second

// started counts the servers of this process.
var started atomic.Uint32

// NewTestConfig returns the settings that a test may change before it calls RunEtcd.
func NewTestConfig(testing.TB) *embed.Config {
	return &embed.Config{}
}

// RunEtcd starts a server, which ends with the test, and returns a client that records requests.
// Without a config the server has its defaults.
func RunEtcd(t testing.TB, config *embed.Config) *kubernetes.Client {
	t.Helper()
	if config == nil {
		config = NewTestConfig(t)
	}
	endpoint := start(t, config)
	client, err := kubernetes.New(clientv3.Config{
		Endpoints:   []string{"http://" + endpoint},
		DialTimeout: startTimeout,
		Logger:      zap.NewNop(),
	})
	if err != nil {
		t.Fatal(err)
	}
	// A linearizable read is answered once there is a leader.
	ctx, cancel := context.WithTimeout(context.Background(), startTimeout)
	defer cancel()
	if _, err := client.KV.Get(ctx, "ready"); err != nil {
		t.Fatalf("the server does not answer: %v", err)
	}
	// Tests count the requests that the store makes.
	lists := storagetesting.NewKubernetesRecorder(client.Kubernetes)
	client.Kubernetes = lists
	client.KV = storagetesting.NewKVRecorder(client.KV, lists)
	return client
}

// start runs the program until the test ends, and returns its address once it can be reached.
func start(t testing.TB, config *embed.Config) string {
	t.Helper()
	// An address for each server: a port that was free a moment ago may be taken by a connection.
	count := started.Add(1)
	host := fmt.Sprintf("127.1.%d.%d", count>>8, count&0xff)
	clientURL, peerURL := "http://"+host+":2379", "http://"+host+":2380"
	folder := t.TempDir()
	said, err := os.Create(filepath.Join(folder, "log"))
	if err != nil {
		t.Fatal(err)
	}
	defer said.Close()
	server := exec.Command(os.Getenv("SUITE_SERVER"),
		"--name=m", "--data-dir="+filepath.Join(folder, "data"), "--log-level=warn",
		"--listen-client-urls="+clientURL, "--advertise-client-urls="+clientURL,
		"--listen-peer-urls="+peerURL, "--initial-advertise-peer-urls="+peerURL,
		"--initial-cluster=m="+peerURL)
	if interval := config.WatchProgressNotifyInterval; interval != 0 {
		server.Args = append(server.Args, os.Getenv("SUITE_PROGRESS")+"="+interval.String())
	}
	server.Stdout, server.Stderr = said, said
	if err := server.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = server.Process.Kill()
		_ = server.Wait()
		if text, err := os.ReadFile(said.Name()); err == nil && t.Failed() {
			t.Logf("the server's log:\n%s", text)
		}
	})
	reach(t, host+":2379")
	return host + ":2379"
}

// reach waits until the port is open: a client that is refused first waits a second.
func reach(t testing.TB, address string) {
	t.Helper()
	for deadline := time.Now().Add(startTimeout); time.Now().Before(deadline); {
		if connection, err := net.Dial("tcp", address); err == nil {
			connection.Close()
			return
		}
		time.Sleep(5 * time.Millisecond)
	}
	t.Fatalf("nothing listens on %s", address)
}
