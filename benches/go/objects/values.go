// Keys and values. Each is a function of its object's number and version, so a reader can check it.

package main

import (
	"encoding/binary"
	"fmt"
	"math/rand/v2"
)

// A kind of objects. Object number n belongs to workload n modulo the number of workloads.
type objects interface {
	key(number int) string
	// Appends this version of the object. The first version is 1.
	value(buffer []byte, number int, version int64) []byte
}

func objectsOf(kind string) (objects, error) {
	switch kind {
	case "pods":
		return readPods()
	case "secrets":
		return secrets{}, nil
	case "json":
		return documents{}, nil
	}
	return nil, fmt.Errorf("there are no values %q", kind)
}

// Random numbers that depend only on these three.
func seeded(number int, version int64, purpose int) *rand.Rand {
	return rand.New(rand.NewPCG(uint64(number), uint64(version)<<16|uint64(purpose)))
}

// Secrets of 1 to 8 KB that kube-apiserver has encrypted, so every byte changes with each version.
type secrets struct{}

func (secrets) key(number int) string {
	return fmt.Sprintf("%ssecrets/team-%03d/secret-%07d", prefix, number%*workloads, number)
}

func (secrets) value(buffer []byte, number int, version int64) []byte {
	buffer = append(buffer, "k8s:enc:aescbc:v1:key1:"...)
	random := seeded(number, version, 1)
	for range 128 + seeded(number, 0, 0).IntN(896) {
		buffer = binary.LittleEndian.AppendUint64(buffer, random.Uint64())
	}
	return buffer
}

// Small documents in JSON, as a registry of services has them.
type documents struct{}

func (documents) key(number int) string {
	return fmt.Sprintf("%sinstances/service-%03d/%07d", prefix, number%*workloads, number)
}

func (documents) value(buffer []byte, number int, version int64) []byte {
	service, own, now := seeded(number%*workloads, 0, 2), seeded(number, 0, 0), seeded(number, version, 1)
	return fmt.Appendf(buffer,
		`{"id":"%016x","service":%q,"release":"%d.%d.%d","address":"10.%d.%d.%d:%d","zone":"zone-%d",`+
			`"tags":[%q,%q],"weight":%d,"healthy":%t,"heartbeat":%d}`,
		own.Uint64(), phrase(service, 2, "-"), service.IntN(5), service.IntN(30), service.IntN(10),
		own.IntN(256), own.IntN(256), own.IntN(256), 8000+service.IntN(1000), own.IntN(3),
		word(service), word(service), now.IntN(100), now.IntN(20) > 0, 1_800_000_000+now.IntN(100_000))
}
