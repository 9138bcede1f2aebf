// Steady sends small writes at a fixed rate with etcd's official client, alone or beside a greedy
// client, and reports how long they wait.
//
// With -json, it prints one line of JSON with every write.
// Otherwise it prints one line for a reader.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
)

var (
	urls    = flag.String("urls", "", "members that get the steady writes, separated by commas")
	rate    = flag.Float64("rate", 200, "small writes a second")
	timeout = flag.Duration("timeout", 5*time.Second, "time after which a steady write fails")
	warmUp  = flag.Duration("warm-up", time.Second, "time under load before the window")
	window  = flag.Duration("window", 5*time.Second, "time in which writes count")
	asJSON  = flag.Bool("json", false, "print every write as JSON")

	load        = flag.String("greedy", "none", "the greedy load: none, events, lists or pods")
	greedyURLs  = flag.String("greedy-urls", "", "members that get the greedy load (default -urls)")
	connections = flag.Int("connections", 1, "connections of the greedy client to each member")
	shared      = flag.Bool("shared", false, "send both loads from one process on the same connections")
	atATime     = flag.Int("at-a-time", 0, "greedy requests at a time (default 3000 events, 30 lists, 1000 pods)")
	listedPods  = flag.Int("listed-pods", 10000, "pods in a list")
	page        = flag.Int64("page", 0, "pods in one response of a list (default all)")
	isChild     = flag.Bool("child", false, "internal: be the greedy client's process")
)

// The result of a run.
type report struct {
	Small  writes `json:"small"`
	Greedy gain   `json:"greedy"`
}

func main() {
	flag.Parse()
	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, "steady:", err)
		os.Exit(1)
	}
}

func run() error {
	switch {
	case *urls == "":
		return errors.New("give -urls")
	case *rate < 0 || *atATime < 0 || *page < 0 || *warmUp < 0:
		return errors.New("rates, numbers and times cannot be negative")
	case *window <= 0 || *connections < 1 || *listedPods < 1:
		return errors.New("-window, -connections and -listed-pods must be greater than 0")
	case *shared && (*greedyURLs != "" || *connections != 1):
		return errors.New("-shared excludes -greedy-urls and -connections")
	case *isChild:
		return serveTallies()
	}
	client, err := connect(*urls)
	if err != nil {
		return err
	}
	greedy, err := startNeighbour(client)
	if err != nil {
		return err
	}
	defer greedy.end()
	measured, err := measure(client, greedy)
	if err != nil {
		return err
	}
	if *asJSON {
		return json.NewEncoder(os.Stdout).Encode(measured)
	}
	fmt.Println(measured)
	return nil
}

// Makes a client with one connection to each member, which takes them in turn, as in kube-apiserver.
func connect(urls string) (*clientv3.Client, error) {
	client, err := clientv3.New(clientv3.Config{
		Endpoints:   strings.Split(urls, ","),
		DialOptions: []grpc.DialOption{grpc.WithContextDialer(dialCounted)},
		// The client logs each failed request, which would cost more than the request.
		Logger: zap.NewNop(),
	})
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	if _, err := client.Get(ctx, "ready"); err != nil {
		return nil, fmt.Errorf("reading from %s: %w", urls, err)
	}
	return client, nil
}

// The greedy load goes on until the last steady write has ended.
func measure(client *clientv3.Client, greedy neighbour) (report, error) {
	from := time.Now().Add(*warmUp)
	small := pace(client, *rate, from)
	time.Sleep(time.Until(from))
	before, err := greedy.tally()
	if err != nil {
		return report{}, err
	}
	time.Sleep(time.Until(from.Add(*window)))
	after, err := greedy.tally()
	return report{Small: <-small, Greedy: after.since(before)}, err
}

func (r report) String() string {
	var parts []string
	if *rate > 0 {
		parts = append(parts, "small writes: "+r.Small.String())
	}
	if *load != "none" {
		text := fmt.Sprintf("greedy: %.1f %s/s, %d failed", r.Greedy.PerSecond, *load, r.Greedy.Failed)
		parts = append(parts, text+quoted(r.Greedy.Error))
	}
	return strings.Join(parts, " | ")
}

func (w writes) String() string {
	var waits, delays []int64
	failed := 0
	for _, one := range w.Each {
		waits, delays = append(waits, one.WaitMicros), append(delays, one.DelayMicros)
		if one.Failed {
			failed++
		}
	}
	return fmt.Sprintf("p50 %.1f ms, p99 %.1f ms, longest %.1f ms (own delay p99 %.1f ms), %d of %d failed%s",
		millis(waits, 50), millis(waits, 99), millis(waits, 100), millis(delays, 99),
		failed, len(waits), quoted(w.Error))
}

// A percentile of microseconds, in milliseconds.
func millis(micros []int64, percent int) float64 {
	if len(micros) == 0 {
		return 0
	}
	slices.Sort(micros)
	return float64(micros[(len(micros)*percent+99)/100-1]) / 1e3
}

func quoted(text string) string {
	if text == "" {
		return ""
	}
	return fmt.Sprintf(" (%q)", text)
}
