// The requests of kube-apiserver for its objects: guarded writes, a watch, and lists in pages.

package main

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/klauspost/compress/zstd"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	prefix = "/registry/"
	// A request that takes longer has failed.
	timeout = time.Minute
	// Values that compressEach looks at.
	sample = 2000
)

// The result of a command.
type outcome struct {
	Seconds float64 `json:"seconds"`
	// Bytes of all values that were written, read or compressed.
	Bytes int64 `json:"bytes"`
	// The same after compression.
	CompressedBytes int64 `json:"compressed_bytes"`
	// For each write of an open loop, from the moment at which it was due until its end.
	WaitsMicros []int64 `json:"waits_micros,omitempty"`
	Failed      int64   `json:"failed"`
}

// What this client knows about an object.
type known struct {
	sync.Mutex
	key               string
	revision, version int64
}

type store struct {
	client  *clientv3.Client
	objects objects
	known   []known
	numbers map[string]int
	// Writes so far. They go to all objects in turn.
	writes atomic.Int64
}

func newStore(client *clientv3.Client, objects objects) *store {
	s := &store{client: client, objects: objects, known: make([]known, *count), numbers: map[string]int{}}
	for number := range s.known {
		s.known[number].key = objects.key(number)
		s.numbers[s.known[number].key] = number
	}
	return s
}

// Writes the next version of the next object, and returns the length of its value.
func (s *store) writeNext() (int, error) {
	number := int(s.writes.Add(1)-1) % *count
	object := &s.known[number]
	object.Lock()
	defer object.Unlock()
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	value := s.objects.value(nil, number, object.version+1)
	done, err := s.client.Txn(ctx).
		If(clientv3.Compare(clientv3.ModRevision(object.key), "=", object.revision)).
		Then(clientv3.OpPut(object.key, string(value))).
		Else(clientv3.OpGet(object.key)).
		Commit()
	if err != nil {
		return 0, err
	}
	if !done.Succeeded {
		// An earlier write has failed for this client, but was applied.
		for _, kv := range done.Responses[0].GetResponseRange().Kvs {
			object.revision, object.version = kv.ModRevision, kv.Version
		}
		return 0, fmt.Errorf("%s has another revision", object.key)
	}
	object.revision, object.version = done.Header.Revision, object.version+1
	return len(value), nil
}

// Makes so many writes in closed loops. Any failure is an error.
func (s *store) write(writes int) (outcome, error) {
	begin := time.Now()
	var begun, written atomic.Int64
	failures := make([]error, *clients)
	var loops sync.WaitGroup
	for loop := range failures {
		loops.Go(func() {
			for failures[loop] == nil && begun.Add(1) <= int64(writes) {
				var length int
				length, failures[loop] = s.writeNext()
				written.Add(int64(length))
			}
		})
	}
	loops.Wait()
	return outcome{Seconds: time.Since(begin).Seconds(), Bytes: written.Load()}, cmp.Or(failures...)
}

// Like write, but the time ends only when a watch of all objects has received each new value.
func (s *store) updateWatched(writes int) (outcome, error) {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	newest, err := s.client.Get(ctx, "ready")
	if err != nil {
		return outcome{}, err
	}
	events := s.client.Watch(ctx, prefix, clientv3.WithPrefix(), clientv3.WithRev(newest.Header.Revision+1))
	watched := make(chan error, 1)
	go func() { watched <- s.receive(events, newest.Header.Revision, writes) }()
	begin := time.Now()
	written, err := s.write(writes)
	if err != nil {
		return written, err
	}
	select {
	case err = <-watched:
	case <-time.After(timeout):
		err = errors.New("the watch lacks events")
	}
	written.Seconds = time.Since(begin).Seconds()
	return written, err
}

// Checks the events of so many revisions after this one.
func (s *store) receive(events clientv3.WatchChan, revision int64, revisions int) error {
	last := revision + int64(revisions)
	var buffer []byte
	for response := range events {
		if err := response.Err(); err != nil {
			return err
		}
		for _, event := range response.Events {
			if revision++; event.Kv.ModRevision != revision {
				return fmt.Errorf("the watch has revision %d instead of %d", event.Kv.ModRevision, revision)
			}
			if err := s.check(event.Kv, &buffer); err != nil {
				return err
			}
		}
		if revision == last {
			return nil
		}
	}
	return errors.New("the watch has ended")
}

func (s *store) check(kv *mvccpb.KeyValue, buffer *[]byte) error {
	number, exists := s.numbers[string(kv.Key)]
	if *buffer = s.objects.value((*buffer)[:0], number, kv.Version); !exists || !bytes.Equal(kv.Value, *buffer) {
		return fmt.Errorf("version %d of %s is not what was written", kv.Version, kv.Key)
	}
	return nil
}

// Reads all objects from any member. All pages have the revision of the first.
func (s *store) list() (outcome, error) {
	begin := time.Now()
	end := clientv3.WithRange(clientv3.GetPrefixRangeEnd(prefix))
	var listed outcome
	var buffer []byte
	from, revision, objects := prefix, int64(0), 0
	for more := true; more; {
		ctx, cancel := context.WithTimeout(context.Background(), timeout)
		found, err := s.client.Get(ctx, from, end, clientv3.WithLimit(*page), clientv3.WithRev(revision))
		cancel()
		if err != nil {
			return listed, err
		}
		for _, kv := range found.Kvs {
			if err := s.check(kv, &buffer); err != nil {
				return listed, err
			}
			from, objects = string(kv.Key)+"\x00", objects+1
			listed.Bytes += int64(len(kv.Value))
		}
		revision, more = cmp.Or(revision, found.Header.Revision), found.More && len(found.Kvs) > 0
	}
	if objects != *count {
		return listed, fmt.Errorf("the list has %d objects instead of %d", objects, *count)
	}
	listed.Seconds = time.Since(begin).Seconds()
	return listed, nil
}

// Sends each write when it is due, whether or not the earlier ones have ended.
func (s *store) pace(rate int, stop <-chan struct{}) outcome {
	var paced outcome
	var noting sync.Mutex
	var running sync.WaitGroup
	for due := time.Now(); ; due = due.Add(time.Second / time.Duration(rate)) {
		running.Go(func() {
			_, err := s.writeNext()
			noting.Lock()
			defer noting.Unlock()
			paced.WaitsMicros = append(paced.WaitsMicros, time.Since(due).Microseconds())
			if err != nil {
				paced.Failed++
			}
		})
		select {
		case <-stop:
			running.Wait()
			return paced
		case <-time.After(time.Until(due) + time.Second/time.Duration(rate)):
		}
	}
}

// What a store would gain by compressing each value alone.
func (s *store) compressEach() (outcome, error) {
	encoder, err := zstd.NewWriter(nil, zstd.WithEncoderCRC(false))
	if err != nil {
		return outcome{}, err
	}
	var sizes outcome
	for number := range min(sample, *count) {
		value := s.objects.value(nil, number, 1)
		sizes.Bytes += int64(len(value))
		sizes.CompressedBytes += int64(len(encoder.EncodeAll(value, nil)))
	}
	return sizes, nil
}
