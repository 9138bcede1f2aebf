// Command porcupine judges parts of a Jepsen history with the Porcupine checker.
//
// Each line of the input is a JSON array with the operations of one part. For each part, the
// program prints one line: Ok, Illegal, or Unknown after the timeout.
package main

import (
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"log"
	"math"
	"os"
	"time"

	"github.com/anishathalye/porcupine"
)

// An operation applies its accesses atomically.
type operation struct {
	Call int64 `json:"call"`
	// Return is nil if the outcome is unknown.
	Return   *int64   `json:"return"`
	Accesses []access `json:"accesses"`
}

// An access reads or writes one key. Keys and values are EDN texts.
type access struct {
	// F is read, write, cas, add or append.
	F     string `json:"f"`
	Key   string `json:"key"`
	Value string `json:"value"`
	// Old is the value that a cas expects.
	Old string `json:"old"`
	// Items has the items of Value if a read returned a collection or nil.
	Items []string `json:"items"`
}

func main() {
	timeout := flag.Duration("timeout", 10*time.Second, "time limit for one part")
	flag.Parse()
	input := json.NewDecoder(os.Stdin)
	input.DisallowUnknownFields()
	for {
		var part []operation
		if err := input.Decode(&part); errors.Is(err, io.EOF) {
			return
		} else if err != nil {
			log.Fatalf("invalid request: %v", err)
		}
		fmt.Println(check(part, *timeout))
	}
}

func check(part []operation, timeout time.Duration) porcupine.CheckResult {
	history := make([]porcupine.Operation, len(part))
	for i := range part {
		history[i] = porcupine.Operation{Input: &part[i], Call: part[i].Call, Return: math.MaxInt64}
		if part[i].Return != nil {
			history[i].Return = *part[i].Return
		}
	}
	return porcupine.CheckOperationsTimeout(newModel(part), history, timeout)
}
