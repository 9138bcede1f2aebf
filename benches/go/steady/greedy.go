// The greedy client: closed loops with the keys and requests of Kubernetes.

package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	eventBytes   = 1000
	podBytes     = 13000
	eventSeconds = 3600
	// Pods that a loop updates in rotation. No two loops share a pod.
	podsPerLoop = 10
	// Pods in one transaction while the listed pods are loaded.
	podsPerLoad = 50
	listed      = "/registry/pods/listed/"
	// A failed request is not repeated at once, so that a refusal does not make the loops spin.
	errorPause = 20 * time.Millisecond
)

// The work of the greedy client from its start until a moment.
type tally struct {
	Seconds float64
	Done    float64
	Failed  int64
	Error   string
}

// The work of the greedy client in the window, and the text of its last error.
type gain struct {
	PerSecond float64 `json:"per_second"`
	Failed    int64   `json:"failed"`
	Error     string  `json:"error"`
}

func (t tally) since(before tally) (made gain) {
	if t.Seconds > before.Seconds {
		made.PerSecond = (t.Done - before.Done) / (t.Seconds - before.Seconds)
	}
	if t.Failed > before.Failed {
		made.Failed, made.Error = t.Failed-before.Failed, t.Error
	}
	return made
}

type greedy struct {
	begin     time.Time
	done      atomic.Int64
	failed    atomic.Int64
	lastError atomic.Value
}

// One request of a loop.
type step func(context.Context) error

// Prepares the store and starts the loops, which run until the process ends.
func startGreedy(clients []*clientv3.Client) (*greedy, error) {
	ctx := context.Background()
	g := &greedy{begin: time.Now()}
	// Each run has a namespace of its own, so that its first guards hold in a used store too.
	namespace := fmt.Sprintf("run-%08x", rand.Uint32())
	var loops int
	var stepOf func(client *clientv3.Client, loop int) step
	switch *load {
	case "events":
		lease, err := clients[0].Grant(ctx, eventSeconds)
		if err != nil {
			return nil, fmt.Errorf("granting the lease of the events: %w", err)
		}
		loops, stepOf = 3000, func(client *clientv3.Client, loop int) step {
			return createEvents(client, fmt.Sprintf("/registry/events/%s/pod-%04d.", namespace, loop), lease.ID)
		}
	case "lists":
		if err := loadPods(ctx, clients[0]); err != nil {
			return nil, fmt.Errorf("loading the pods: %w", err)
		}
		loops, stepOf = 30, func(client *clientv3.Client, _ int) step { return listPods(client) }
	case "pods":
		loops, stepOf = 1000, func(client *clientv3.Client, loop int) step {
			return updatePods(client, fmt.Sprintf("/registry/pods/%s/pod-%04d-", namespace, loop))
		}
	default:
		return nil, fmt.Errorf("there is no greedy load %q", *load)
	}
	for loop := range cmp.Or(*atATime, loops) {
		go g.repeat(ctx, stepOf(clients[loop%len(clients)], loop))
	}
	return g, nil
}

func (g *greedy) repeat(ctx context.Context, step step) {
	for {
		if err := step(ctx); err != nil {
			g.lastError.Store(err.Error())
			g.failed.Add(1)
			time.Sleep(errorPause)
		} else {
			g.done.Add(1)
		}
	}
}

func (g *greedy) tally() tally {
	now := tally{Seconds: time.Since(g.begin).Seconds(), Done: float64(g.done.Load()), Failed: g.failed.Load()}
	now.Error, _ = g.lastError.Load().(string)
	if *load == "lists" {
		// Lists that share a connection take seconds and end together, so a window sees all or none
		// of them end. Their bytes arrive evenly.
		now.Done = float64(received.Load()) / float64(*listedPods*podBytes)
	}
	return now
}

func createEvents(client *clientv3.Client, prefix string, lease clientv3.LeaseID) step {
	number := 0
	return func(ctx context.Context) error {
		number++
		key := fmt.Sprintf("%s%08x", prefix, number)
		done, err := client.Txn(ctx).
			If(clientv3.Compare(clientv3.ModRevision(key), "=", 0)).
			Then(clientv3.OpPut(key, value(eventBytes), clientv3.WithLease(lease))).
			Commit()
		if err == nil && !done.Succeeded {
			return errors.New("a new event exists already")
		}
		return err
	}
}

func updatePods(client *clientv3.Client, prefix string) step {
	var revisions [podsPerLoop]int64
	pod := 0
	return func(ctx context.Context) error {
		pod = (pod + 1) % podsPerLoop
		key := fmt.Sprint(prefix, pod)
		done, err := client.Txn(ctx).
			If(clientv3.Compare(clientv3.ModRevision(key), "=", revisions[pod])).
			Then(clientv3.OpPut(key, value(podBytes))).
			Else(clientv3.OpGet(key)).
			Commit()
		if err != nil {
			return err
		}
		if done.Succeeded {
			revisions[pod] = done.Header.Revision
			return nil
		}
		// An earlier update has failed for this client, but was applied.
		for _, kv := range done.Responses[0].GetResponseRange().Kvs {
			revisions[pod] = kv.ModRevision
		}
		return errors.New("the pod has another revision")
	}
}

func listedKey(pod int) string { return fmt.Sprintf("%spod-%07d", listed, pod) }

// Writes the listed pods, unless an earlier run has.
func loadPods(ctx context.Context, client *clientv3.Client) error {
	there, err := client.Get(ctx, listed, clientv3.WithRange(listedKey(*listedPods)), clientv3.WithCountOnly())
	if err != nil || there.Count == int64(*listedPods) {
		return err
	}
	var failures [4]error
	var loading sync.WaitGroup
	for loader := range failures {
		loading.Go(func() {
			stride := len(failures) * podsPerLoad
			for first := loader * podsPerLoad; first < *listedPods && failures[loader] == nil; first += stride {
				var puts []clientv3.Op
				for pod := first; pod < min(first+podsPerLoad, *listedPods); pod++ {
					puts = append(puts, clientv3.OpPut(listedKey(pod), value(podBytes)))
				}
				_, failures[loader] = client.Txn(ctx).Then(puts...).Commit()
			}
		})
	}
	loading.Wait()
	return cmp.Or(failures[:]...)
}

// All pages of a list are read at the revision of the first.
func listPods(client *clientv3.Client) step {
	end := clientv3.WithRange(listedKey(*listedPods))
	return func(ctx context.Context) error {
		from, revision, count := listed, int64(0), 0
		for {
			found, err := client.Get(ctx, from, end, clientv3.WithLimit(*page), clientv3.WithRev(revision))
			if err != nil {
				return err
			}
			count += len(found.Kvs)
			if !found.More || len(found.Kvs) == 0 {
				break
			}
			from = string(found.Kvs[len(found.Kvs)-1].Key) + "\x00"
			revision = cmp.Or(revision, found.Header.Revision)
		}
		if count != *listedPods {
			return fmt.Errorf("%d pods instead of %d", count, *listedPods)
		}
		return nil
	}
}

// Random bytes, so that no server gains by compressing values.
var noise = func() string {
	bytes := make([]byte, 4<<20)
	rand.NewChaCha8([32]byte{}).Read(bytes)
	return string(bytes)
}()

func value(bytes int) string {
	from := rand.IntN(len(noise) - bytes)
	return noise[from : from+bytes]
}

// Bytes that all connections of this process have received.
var received atomic.Int64

type countedConnection struct{ net.Conn }

func (c countedConnection) Read(buffer []byte) (int, error) {
	bytes, err := c.Conn.Read(buffer)
	received.Add(int64(bytes))
	return bytes, err
}

func dialCounted(ctx context.Context, address string) (net.Conn, error) {
	connection, err := new(net.Dialer).DialContext(ctx, "tcp", address)
	if err != nil {
		return nil, err
	}
	return countedConnection{connection}, nil
}
