// Pods: copies of a recorded pod of their workload, with new values for all that differs between the
// pods of a real workload. A new value has the length of the old one, so the encoding stays valid.

package main

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"os"
	"regexp"
	"time"
)

const (
	// The characters of the suffixes that Kubernetes generates.
	suffixLetters = "bcdfghjklmnpqrstvwxz2456789"
	suffixLength  = 5
	hexDigits     = "0123456789abcdef"
	// Bytes of a time in seconds since 1970, as a varint.
	timeBytes = 5
)

// A recorded pod, and the places that differ in the others of its workload.
type template struct {
	// The key without the suffix of the name.
	Key   string
	Value []byte
	Parts []part
}

// A text or time that a pod has at these places.
type part struct {
	Places []int
	Length int
	// The characters of a text; empty for a time.
	Letters string
	// Whether each update of the status changes it.
	IsStatus bool
}

type pods []template

func readPods() (pods, error) {
	var recorded pods
	text, err := os.ReadFile(*podsFile)
	if err == nil {
		err = json.Unmarshal(text, &recorded)
	}
	if err == nil && len(recorded) != *workloads {
		err = fmt.Errorf("%s has %d workloads instead of %d", *podsFile, len(recorded), *workloads)
	}
	return recorded, err
}

func (p pods) key(number int) string {
	return p[number%len(p)].Key + string(nameSuffix(number/len(p)))
}

// The first part of a template is the suffix of the name.
func (p pods) value(buffer []byte, number int, version int64) []byte {
	recorded := p[number%len(p)]
	buffer = append(buffer, recorded.Value...)
	value := buffer[len(buffer)-len(recorded.Value):]
	own, status := seeded(number, 0, 0), seeded(number, version, 1)
	for at, part := range recorded.Parts {
		var content []byte
		switch {
		case at == 0:
			content = nameSuffix(number / len(p))
		case part.IsStatus:
			content = part.draw(status, number+int(version)*100_000)
		default:
			content = part.draw(own, number)
		}
		for _, place := range part.Places {
			copy(value[place:], content)
		}
	}
	return buffer
}

func (p part) draw(random *rand.Rand, seconds int) []byte {
	if p.Letters == "" {
		return binary.AppendUvarint(nil, uint64(1_800_000_000+seconds+random.IntN(30)))
	}
	return []byte(text(random, p.Letters, p.Length))
}

// Looks random, but no two pods of a workload get the same one.
func nameSuffix(sibling int) []byte {
	suffix := make([]byte, suffixLength)
	// The factor has no divisor in common with the number of suffixes, which is a power of three.
	rest := (sibling + 1) * 7_654_321
	for at := range suffix {
		suffix[at], rest = suffixLetters[rest%len(suffixLetters)], rest/len(suffixLetters)
	}
	return suffix
}

// Makes a part of the last `length` characters of `found`, wherever the pod contains it.
func (t *template) vary(found string, length int, letters string, isStatus bool) error {
	varied := part{Length: length, Letters: letters, IsStatus: isStatus}
	for _, span := range regexp.MustCompile(regexp.QuoteMeta(found)).FindAllIndex(t.Value, -1) {
		varied.Places = append(varied.Places, span[1]-length)
	}
	if len(varied.Places) == 0 || length > len(found) {
		return fmt.Errorf("the stored pod %s lacks %q", t.Key, found)
	}
	t.Parts = append(t.Parts, varied)
	return nil
}

// Makes a part of each time between these two. In protobuf, a time is field 1, seconds, and field 2, nanoseconds.
func (t *template) varyTimes(from, until time.Time, isStatus bool) {
	for second := from.Unix(); second <= until.Unix(); second++ {
		encoded := append(binary.AppendUvarint([]byte{0x08}, uint64(second)), 0x10, 0)
		for at := 0; ; at += len(encoded) {
			next := bytes.Index(t.Value[at:], encoded)
			if next < 0 {
				break
			}
			at += next
			t.Parts = append(t.Parts, part{Places: []int{at + 1}, Length: timeBytes, IsStatus: isStatus})
		}
	}
}
