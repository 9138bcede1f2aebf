// Puts kvbench's load on a store with etcd's official client.
//
// It connects, prints "ready", and reads the window from stdin: two times in nanoseconds since
// 1970. At the end it prints each latency in microseconds with its count, then errors.
package main

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"strings"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"kvbench/mtls"
)

const (
	txnKeys         = 16
	rangeKeys       = 500
	leasesPerClient = 4
	leaseSeconds    = 3600
	errorPause      = 20 * time.Millisecond
)

var (
	urls        = flag.String("urls", "", "members, separated by commas")
	connections = flag.Int("connections", 1, "connections to them in turn")
	clients     = flag.Int("clients", 1, "clients that share the connections")
	workload    = flag.String("workload", "put", "what each client does")
	keys        = flag.Int("keys", 20000, "keys that are written or read")
	valueBytes  = flag.Int("value-bytes", 256, "bytes of a value")
)

type client struct {
	*clientv3.Client
	random    *rand.Rand
	value     []byte
	number    int
	revisions [txnKeys]int64
	leases    []clientv3.LeaseID
	next      int
}

func main() {
	flag.Parse()
	members := strings.Split(*urls, ",")
	encryption, err := mtls.Config()
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	open := make([]*clientv3.Client, *connections)
	for at := range open {
		one, err := clientv3.New(clientv3.Config{
			Endpoints:   []string{members[at%len(members)]},
			DialTimeout: 10 * time.Second,
			TLS:         encryption,
		})
		if err == nil {
			_, err = one.Get(context.Background(), "ready")
		}
		if err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		open[at] = one
	}
	fmt.Println("ready")
	var from, until int64
	if _, err := fmt.Scan(&from, &until); err != nil {
		os.Exit(1)
	}
	report(run(open, time.Unix(0, from), time.Unix(0, until)))
}

type result struct {
	latencies map[int64]int
	errors    int
	last      error
}

func run(open []*clientv3.Client, from, until time.Time) []result {
	results := make([]result, *clients)
	var running sync.WaitGroup
	for number := range results {
		running.Add(1)
		go func() {
			defer running.Done()
			one := &client{
				Client: open[number%len(open)],
				random: rand.New(rand.NewPCG(uint64(number), 0)),
				value:  make([]byte, *valueBytes),
				number: number,
			}
			results[number] = one.loop(from, until)
		}()
	}
	running.Wait()
	return results
}

func (c *client) loop(from, until time.Time) result {
	measured := result{latencies: map[int64]int{}}
	for {
		begin := time.Now()
		if begin.After(until) {
			return measured
		}
		err := c.operate(context.Background())
		end := time.Now()
		switch {
		case err != nil:
			measured.errors++
			measured.last = err
			time.Sleep(errorPause)
		case !begin.Before(from) && !end.After(until):
			measured.latencies[end.Sub(begin).Microseconds()]++
		}
	}
}

func (c *client) operate(ctx context.Context) error {
	switch *workload {
	case "put", "put-follower":
		return c.put(ctx)
	case "get":
		return c.get(ctx)
	case "get-serializable":
		return c.get(ctx, clientv3.WithSerializable())
	case "mixed":
		if c.random.IntN(5) == 0 {
			return c.put(ctx)
		}
		return c.get(ctx)
	case "range":
		return c.rangeOf(ctx)
	case "txn":
		return c.update(ctx)
	case "grant":
		lease, err := c.Grant(ctx, leaseSeconds)
		if err != nil {
			return err
		}
		return c.put(ctx, clientv3.WithLease(lease.ID))
	case "keep-alive":
		return c.renew(ctx)
	}
	return fmt.Errorf("this client has no workload %q", *workload)
}

func key(number int) string { return fmt.Sprintf("bench/%010d", number) }

func (c *client) newValue() string {
	for at := 0; at+8 <= len(c.value); at += 8 {
		number := c.random.Uint64()
		for bit := range 8 {
			c.value[at+bit] = byte(number >> (8 * bit))
		}
	}
	return string(c.value)
}

func (c *client) put(ctx context.Context, options ...clientv3.OpOption) error {
	_, err := c.Put(ctx, key(c.random.IntN(*keys)), c.newValue(), options...)
	return err
}

func expect(found *clientv3.GetResponse, err error, count int) error {
	if err == nil && len(found.Kvs) != count {
		err = fmt.Errorf("%d keys instead of %d", len(found.Kvs), count)
	}
	return err
}

func (c *client) get(ctx context.Context, options ...clientv3.OpOption) error {
	found, err := c.Get(ctx, key(c.random.IntN(*keys)), options...)
	return expect(found, err, 1)
}

func (c *client) rangeOf(ctx context.Context) error {
	first := c.random.IntN(*keys - rangeKeys + 1)
	found, err := c.Get(ctx, key(first), clientv3.WithRange(key(first+rangeKeys)))
	return expect(found, err, rangeKeys)
}

// Kubernetes' update: put if the revision is as expected, otherwise get.
func (c *client) update(ctx context.Context) error {
	chosen := c.random.IntN(txnKeys)
	own := fmt.Sprintf("txn/%04d/%04d", c.number, chosen)
	done, err := c.Txn(ctx).
		If(clientv3.Compare(clientv3.ModRevision(own), "=", c.revisions[chosen])).
		Then(clientv3.OpPut(own, c.newValue())).
		Else(clientv3.OpGet(own)).
		Commit()
	if err != nil {
		return err
	}
	c.revisions[chosen] = done.Header.Revision
	if !done.Succeeded {
		c.revisions[chosen] = 0
		for _, kv := range done.Responses[0].GetResponseRange().Kvs {
			c.revisions[chosen] = kv.ModRevision
		}
	}
	return nil
}

func (c *client) renew(ctx context.Context) error {
	for len(c.leases) < leasesPerClient {
		lease, err := c.Grant(ctx, leaseSeconds)
		if err != nil {
			return err
		}
		c.leases = append(c.leases, lease.ID)
	}
	c.next = (c.next + 1) % len(c.leases)
	_, err := c.KeepAliveOnce(ctx, c.leases[c.next])
	return err
}

func report(results []result) {
	latencies, errors := map[int64]int{}, 0
	var last error
	for _, one := range results {
		for micros, count := range one.latencies {
			latencies[micros] += count
		}
		errors += one.errors
		if one.last != nil {
			last = one.last
		}
	}
	for micros, count := range latencies {
		fmt.Println(micros, count)
	}
	fmt.Println("errors", errors, last)
}
