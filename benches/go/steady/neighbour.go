// The place of the greedy client: this process, or a child process that ends with this one.

package main

import (
	"bufio"
	"cmp"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// A running greedy client.
type neighbour struct {
	// Returns its work so far.
	tally func() (tally, error)
	// Ends its process, if it has one of its own.
	end func()
}

// Returns when the greedy load has begun.
func startNeighbour(own *clientv3.Client) (neighbour, error) {
	switch {
	case *load == "none":
		return neighbour{func() (tally, error) { return tally{}, nil }, func() {}}, nil
	case *shared:
		greedy, err := startGreedy([]*clientv3.Client{own})
		return neighbour{func() (tally, error) { return greedy.tally(), nil }, func() {}}, err
	}
	program, err := os.Executable()
	if err != nil {
		return neighbour{}, err
	}
	child := exec.Command(program, append([]string{"-child"}, os.Args[1:]...)...)
	child.Stderr = os.Stderr
	requests, err := child.StdinPipe()
	if err != nil {
		return neighbour{}, err
	}
	output, err := child.StdoutPipe()
	if err != nil {
		return neighbour{}, err
	}
	if err := child.Start(); err != nil {
		return neighbour{}, err
	}
	tallies := json.NewDecoder(output)
	ask := func() (now tally, err error) {
		if _, err = fmt.Fprintln(requests); err == nil {
			err = tallies.Decode(&now)
		}
		if err != nil {
			err = fmt.Errorf("the greedy client has ended: %w", cmp.Or(child.Wait(), err))
		}
		return now, err
	}
	end := func() {
		requests.Close()
		child.Wait()
	}
	_, err = ask()
	return neighbour{ask, end}, err
}

// The child process: it prints its tally for each line of its input, and ends with its input.
func serveTallies() error {
	requests := make(chan struct{}, 1)
	go func() {
		for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
			requests <- struct{}{}
		}
		os.Exit(0)
	}()
	clients := make([]*clientv3.Client, *connections)
	for at := range clients {
		var err error
		if clients[at], err = connect(cmp.Or(*greedyURLs, *urls)); err != nil {
			return err
		}
	}
	greedy, err := startGreedy(clients)
	for err == nil {
		<-requests
		err = json.NewEncoder(os.Stdout).Encode(greedy.tally())
	}
	return err
}
