// Objects creates, updates, watches and lists the objects of a Kubernetes cluster with etcd's
// official client, and checks every value that it reads.
//
// It reads one command per line and answers each with one line of JSON:
//
//	create         creates all objects
//	update N       updates N objects under a watch
//	write N        updates N objects without a watch
//	list           lists all objects in pages
//	pace RATE      updates objects in an open loop until the next line arrives
//	zstd           compresses a sample of the values, each alone
//
// With -record, it instead lets a real kube-apiserver store one pod of each workload, and writes
// these pods to the file -pods.
package main

import (
	"bufio"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"strconv"
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"kvbench/mtls"
)

var (
	urls      = flag.String("urls", "", "members, separated by commas")
	kind      = flag.String("values", "pods", "the objects: pods, secrets or json")
	count     = flag.Int("objects", 120000, "number of objects")
	workloads = flag.Int("workloads", 300, "number of workloads, whose objects are created in turn")
	clients   = flag.Int("clients", 64, "writes at a time")
	page      = flag.Int64("page", 500, "objects in one response of a list")
	podsFile  = flag.String("pods", "", "file with one pod of each workload")
	apiserver = flag.String("record", "", "path of kube-apiserver; writes the file -pods")
)

func main() {
	flag.Parse()
	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, "objects:", err)
		os.Exit(1)
	}
}

func run() error {
	if *urls == "" || *count < 1 || *workloads < 1 || *clients < 1 || *page < 1 {
		return errors.New("give -urls, and numbers that are greater than 0")
	}
	encryption, err := mtls.Config()
	if err != nil {
		return err
	}
	client, err := clientv3.New(clientv3.Config{Endpoints: strings.Split(*urls, ","), TLS: encryption, Logger: zap.NewNop()})
	if err != nil {
		return err
	}
	if *apiserver != "" {
		return recordPods(client)
	}
	objects, err := objectsOf(*kind)
	if err != nil {
		return err
	}
	store := newStore(client, objects)
	lines := bufio.NewScanner(os.Stdin)
	for lines.Scan() {
		outcome, err := execute(store, lines)
		if err != nil {
			return err
		}
		if err := json.NewEncoder(os.Stdout).Encode(outcome); err != nil {
			return err
		}
	}
	return lines.Err()
}

func execute(s *store, lines *bufio.Scanner) (outcome, error) {
	command, argument, _ := strings.Cut(lines.Text(), " ")
	number, _ := strconv.Atoi(argument)
	switch {
	case command == "create":
		return s.write(*count)
	case command == "update" && number > 0:
		return s.updateWatched(number)
	case command == "write" && number > 0:
		return s.write(number)
	case command == "list":
		return s.list()
	case command == "pace" && number > 0:
		stop := make(chan struct{})
		go func() {
			lines.Scan()
			close(stop)
		}()
		return s.pace(number, stop), nil
	case command == "zstd":
		return s.compressEach()
	}
	return outcome{}, fmt.Errorf("there is no command %q", lines.Text())
}
