// The open loop: each write is sent when it is due, whether or not the earlier ones have ended.

package main

import (
	"context"
	"fmt"
	"math"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// Keys that a steady load writes in rotation.
const steadyKeys = 2000

// A kind of steady write.
type kind struct {
	prefix string
	bytes  int
}

var (
	smallWrite = kind{"/registry/leases/kube-node-lease/node-", 256}
	podWrite   = kind{"/registry/pods/steady/pod-", podBytes}
)

// One write in the window.
type write struct {
	// From the opening of the window until the write was due.
	DueMicros int64 `json:"due_micros"`
	// From then until it was sent: the delay of this process.
	DelayMicros int64 `json:"delay_micros"`
	// From the same moment until its response or its failure.
	WaitMicros int64 `json:"wait_micros"`
	Failed     bool  `json:"failed"`
}

// All writes of one kind in the window, and the text of the first error.
type writes struct {
	Each  []write `json:"each"`
	Error string  `json:"error"`
}

// Writes during the warm-up and during the window that opens at `from`.
func pace(client *clientv3.Client, kind kind, rate float64, from time.Time) <-chan writes {
	result := make(chan writes, 1)
	go func() {
		all := writes{Each: make([]write, int(math.Round(rate*window.Seconds())))}
		early := int(rate * warmUp.Seconds())
		var running sync.WaitGroup
		var firstError sync.Once
		for number := -early; number < len(all.Each); number++ {
			due := from.Add(time.Duration(float64(number) / rate * float64(time.Second)))
			time.Sleep(time.Until(due))
			running.Go(func() {
				ctx, cancel := context.WithDeadline(context.Background(), due.Add(*timeout))
				defer cancel()
				delay := time.Since(due)
				key := fmt.Sprintf("%s%04d", kind.prefix, (number+early)%steadyKeys)
				_, err := client.Put(ctx, key, value(kind.bytes))
				if number < 0 {
					return
				}
				all.Each[number] = write{
					DueMicros:   due.Sub(from).Microseconds(),
					DelayMicros: delay.Microseconds(),
					WaitMicros:  time.Since(due).Microseconds(),
					Failed:      err != nil,
				}
				if err != nil {
					firstError.Do(func() { all.Error = err.Error() })
				}
			})
		}
		running.Wait()
		result <- all
	}()
	return result
}
