// What the models know about each key before the search begins.

package main

import "slices"

// The kind of a key follows from its writes.
type kind int

const (
	unwritten kind = iota
	register
	set
	list
)

var kinds = map[string]kind{"write": register, "cas": register, "add": set, "append": list}

type key struct {
	index int
	kind  kind
	// writers counts the writes of each value.
	writers map[string]int
	// readers counts the completed accesses that saw each value.
	readers map[string]int
	// seen has the values that a completed access saw, or that a cas expects whose result was seen.
	seen map[string]bool
	// results has the results of all reads of a set or list, shortest first.
	results [][]string
}

// canReturn reports whether a register can have a value again after it was overwritten.
func (k *key) canReturn(value string) bool {
	return k.writers[value] > 1 || value == absent && k.writers[value] > 0
}

// survey describes all keys. It also sorts the elements in each read of a set.
func survey(part []operation) map[string]*key {
	keys := surveyWrites(part)
	for _, op := range part {
		if op.Return == nil {
			continue
		}
		for i := range op.Accesses {
			keys[op.Accesses[i].Key].noteRead(&op.Accesses[i])
		}
	}
	for _, k := range keys {
		slices.SortFunc(k.results, func(a, b []string) int { return len(a) - len(b) })
	}
	for followCas(keys, part) {
	}
	return keys
}

func surveyWrites(part []operation) map[string]*key {
	keys := map[string]*key{}
	for _, op := range part {
		for _, a := range op.Accesses {
			if keys[a.Key] == nil {
				keys[a.Key] = &key{
					index:   len(keys),
					writers: map[string]int{},
					readers: map[string]int{},
					seen:    map[string]bool{},
				}
			}
			if a.F != "read" {
				keys[a.Key].kind = kinds[a.F]
				keys[a.Key].writers[a.Value]++
			}
		}
	}
	return keys
}

func (k *key) noteRead(a *access) {
	var values []string
	switch {
	case a.F == "cas":
		values = []string{a.Old}
	case a.F == "read" && k.kind == register:
		values = []string{a.Value}
	case a.F == "read":
		if k.kind == set {
			slices.Sort(a.Items)
			a.Items = slices.Compact(a.Items)
		}
		values = a.Items
		k.results = append(k.results, a.Items)
	}
	for _, value := range values {
		k.readers[value]++
		k.seen[value] = true
	}
}

// followCas marks the expected value of each cas whose new value was seen. It reports whether it marked any.
func followCas(keys map[string]*key, part []operation) (marked bool) {
	for _, op := range part {
		for _, a := range op.Accesses {
			if k := keys[a.Key]; a.F == "cas" && k.seen[a.Value] && !k.seen[a.Old] {
				k.seen[a.Old], marked = true, true
			}
		}
	}
	return marked
}

// wasSeen reports whether any value that the operation writes was seen.
func wasSeen(keys map[string]*key, op *operation) bool {
	return slices.ContainsFunc(op.Accesses, func(a access) bool {
		return a.F != "read" && keys[a.Key].seen[a.Value]
	})
}
