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

// The keys and the size of the steady writes.
const (
	steadyPrefix = "/registry/leases/kube-node-lease/node-"
	steadyBytes  = 256
)

// One write in the window.
type write struct {
	// From the moment at which the write was due until it was sent: the delay of this process.
	DelayMicros int64 `json:"delay_micros"`
	// From the same moment until its response or its failure.
	WaitMicros int64 `json:"wait_micros"`
	Failed     bool  `json:"failed"`
}

// All writes in the window, and the text of the first error.
type writes struct {
	Each  []write `json:"each"`
	Error string  `json:"error"`
}

// Writes during the warm-up and during the window that opens at `from`.
func pace(client *clientv3.Client, rate float64, from time.Time) <-chan writes {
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
				key := fmt.Sprintf("%s%04d", steadyPrefix, (number+early)%steadyKeys)
				_, err := client.Put(ctx, key, value(steadyBytes))
				if number < 0 {
					return
				}
				all.Each[number] = write{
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
