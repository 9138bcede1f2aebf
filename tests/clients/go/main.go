// A service that uses etcd's own Go client. What it does and prints is described in
// tests/peers/clients.rs, as for the clients in other languages beside this folder.
//
// All releases of the client are built from this file. Release 3.4 has other import paths, which
// tests/get-clients inserts.
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

func main() {
	ttl, err := strconv.Atoi(os.Args[2])
	if err == nil {
		err = run(strings.Split(os.Args[1], ","), ttl)
	}
	if err != nil {
		fmt.Println("failed:", err)
		os.Exit(1)
	}
}

// encryption reads the files that kubeadm makes for clients.
func encryption(folder string) (*tls.Config, error) {
	client := folder + "/healthcheck-client"
	own, err := tls.LoadX509KeyPair(client+".crt", client+".key")
	if err != nil {
		return nil, err
	}
	authority, err := os.ReadFile(folder + "/ca.crt")
	if err != nil {
		return nil, err
	}
	pool := x509.NewCertPool()
	pool.AppendCertsFromPEM(authority)
	return &tls.Config{Certificates: []tls.Certificate{own}, RootCAs: pool}, nil
}

func run(endpoints []string, ttl int) error {
	ctx := context.Background()
	config := clientv3.Config{Endpoints: endpoints, DialTimeout: 5 * time.Second}
	if folder := os.Getenv("CERTIFICATES"); folder != "" {
		encryption, err := encryption(folder)
		if err != nil {
			return err
		}
		config.TLS = encryption
	}
	client, err := clientv3.New(config)
	if err != nil {
		return err
	}
	defer client.Close()
	watch := client.Watch(ctx, "numbers/", clientv3.WithPrefix())

	lease, err := client.Grant(ctx, int64(ttl))
	if err != nil {
		return fmt.Errorf("grant: %w", err)
	}
	renewals, err := client.KeepAlive(ctx, lease.ID)
	if err != nil {
		return fmt.Errorf("keepalive: %w", err)
	}
	go func() {
		for range renewals {
		}
	}()
	if _, err := client.Put(ctx, "leased", "", clientv3.WithLease(lease.ID)); err != nil {
		return fmt.Errorf("put with a lease: %w", err)
	}

	session, err := concurrency.NewSession(client, concurrency.WithTTL(ttl))
	if err != nil {
		return fmt.Errorf("session: %w", err)
	}
	mutex := concurrency.NewMutex(session, "lock")
	if err := mutex.Lock(ctx); err != nil {
		return fmt.Errorf("lock: %w", err)
	}

	last, repeated := putNumbers(client)
	events, err := checkEvents(watch, last)
	if err != nil {
		return err
	}
	// If the lease still exists after this time, it was renewed after the failover.
	time.Sleep(time.Duration(ttl) * time.Second)
	for _, key := range []string{"leased", mutex.Key()} {
		if found, err := client.Get(ctx, key); err != nil || found.Count != 1 {
			return fmt.Errorf("the key %s is gone: %v, %v", key, found, err)
		}
	}
	if err := mutex.Unlock(ctx); err != nil {
		return fmt.Errorf("unlock: %w", err)
	}
	fmt.Printf("%d puts, %d repeated, %d events\n", last, repeated, events)
	return nil
}

// putNumbers writes 1, 2, 3, … until standard input is closed. It returns the last number, and how
// many puts had to be repeated.
func putNumbers(client *clientv3.Client) (last, repeated int) {
	end := make(chan struct{})
	go func() {
		io.Copy(io.Discard, os.Stdin)
		close(end)
	}()
	for {
		select {
		case <-end:
			return last, repeated
		default:
		}
		last++
		for !put(client, last) {
			repeated++
		}
		if last == 1 {
			fmt.Println("ready")
		}
		if last%100 == 0 {
			fmt.Println(last, "puts")
		}
	}
}

func put(client *clientv3.Client, number int) bool {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
	defer cancel()
	_, err := client.Put(ctx, fmt.Sprintf("numbers/%d", number), strconv.Itoa(number))
	return err == nil
}

// checkEvents reads the watch up to the number last. A repeated put may have two events.
func checkEvents(watch clientv3.WatchChan, last int) (events int, err error) {
	seen, revision := 0, int64(0)
	for seen < last {
		response, ok := <-watch
		if !ok || response.Err() != nil {
			return events, fmt.Errorf("the watch ended: %v", response.Err())
		}
		for _, event := range response.Events {
			number, err := strconv.Atoi(string(event.Kv.Value))
			if err != nil || number > seen+1 || event.Kv.ModRevision <= revision {
				return events, fmt.Errorf("after %d at revision %d came %v", seen, revision, event)
			}
			seen, revision = max(seen, number), event.Kv.ModRevision
			events++
		}
	}
	return events, nil
}
