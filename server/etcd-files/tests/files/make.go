// Makes the files that tests/etcd_files/bbolt/real_files.rs reads, with bbolt itself:
//
//	go mod init make && go get go.etcd.io/bbolt@v1.4.3 && go run make.go && gzip -9n *.db
//
// All files have the same content, in pages of different sizes and with different options.
package main

import (
	"bytes"
	"fmt"
	"os"

	"go.etcd.io/bbolt"
)

func main() {
	makeFile("small-pages.db", 4<<10, bbolt.Options{})
	makeFile("no-freelist.db", 16<<10, bbolt.Options{NoFreelistSync: true, FreelistType: bbolt.FreelistMapType})
	makeFile("large-pages.db", 64<<10, bbolt.Options{FreelistType: bbolt.FreelistMapType})
	snapshot("large-pages.db", "snapshot.db")
	must(os.Remove("large-pages.db"))
}

func makeFile(path string, pageSize int, options bbolt.Options) {
	options.PageSize = pageSize
	db, err := bbolt.Open(path, 0600, &options)
	must(err)
	// Several transactions, so that pages become free and are used again.
	for step := 0; step < 6; step++ {
		must(db.Update(func(tx *bbolt.Tx) error { return fill(tx, step) }))
	}
	must(db.Close())
}

// The buckets many, large, empty and outer; outer contains keys and the buckets inner and tiny, which contains nothing
// but a key.
func fill(tx *bbolt.Tx, step int) error {
	many, large := bucket(tx.CreateBucketIfNotExists([]byte("many"))), bucket(tx.CreateBucketIfNotExists([]byte("large")))
	bucket(tx.CreateBucketIfNotExists([]byte("empty")))
	outer := bucket(tx.CreateBucketIfNotExists([]byte("outer")))
	inner := bucket(outer.CreateBucketIfNotExists([]byte("inner")))
	tiny := bucket(outer.CreateBucketIfNotExists([]byte("tiny")))
	for i := step; i < 3000; i += 6 {
		must(many.Put(key(i), value(i, i%50)))
	}
	// Two of three keys are deleted again.
	for i := 0; i < 3000 && step == 5; i++ {
		if i%3 != 0 {
			must(many.Delete(key(i)))
		}
	}
	for i := step; i < 600; i += 6 {
		must(inner.Put(key(i), value(i, i%20)))
	}
	must(large.Put(key(step), value(step, step*50000)))
	must(outer.Put(key(step), value(step, 10)))
	return tiny.Put([]byte("key"), []byte("value"))
}

// Copies the file as etcd sends it.
func snapshot(from, to string) {
	db, err := bbolt.Open(from, 0600, &bbolt.Options{ReadOnly: true})
	must(err)
	file, err := os.Create(to)
	must(err)
	must(db.View(func(tx *bbolt.Tx) error {
		_, err := tx.WriteTo(file)
		return err
	}))
	must(file.Close())
	must(db.Close())
}

func key(i int) []byte { return []byte(fmt.Sprintf("key-%04d", i)) }

func value(i, length int) []byte { return bytes.Repeat([]byte{byte(i)}, length) }

func bucket(bucket *bbolt.Bucket, err error) *bbolt.Bucket {
	must(err)
	return bucket
}

func must(err error) {
	if err != nil {
		panic(err)
	}
}
