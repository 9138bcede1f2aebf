// Registers, sets and lists.
//
// For speed, a write is refused if it would make a read impossible that is not placed yet. Such a
// rule only refuses orders, so it cannot make an invalid history valid.

package main

import "slices"

const absent = "nil"

// An object is the state of one key.
type object struct {
	// value is the value of a register. It is empty if no operation saw that value.
	value string
	// items has the items of a list, or the sorted elements of a set.
	items []string
	// reads counts the placed reads: of the current value for a register, otherwise all.
	reads int
}

func (o object) equal(other object) bool {
	return o.value == other.value && o.reads == other.reads && slices.Equal(o.items, other.items)
}

// apply changes the object and reports whether the access is possible.
func (o *object) apply(k *key, a access, completed bool) bool {
	switch a.F {
	case "read":
		return o.read(k, a)
	case "write":
		return o.write(k, a.Value)
	case "cas":
		return o.expect(k, a.Old, completed) && o.write(k, a.Value)
	case "add":
		return o.add(k, a.Value)
	case "append":
		return o.append(k, a.Value)
	}
	panic("unknown function " + a.F)
}

func (o *object) read(k *key, a access) bool {
	switch k.kind {
	case register:
		return o.expect(k, a.Value, true)
	case unwritten:
		return a.Items != nil && len(a.Items) == 0
	}
	o.reads++
	return a.Items != nil && slices.Equal(o.items, a.Items)
}

func (o *object) expect(k *key, value string, completed bool) bool {
	if completed && !k.canReturn(value) {
		o.reads++
	}
	return o.value == value
}

func (o *object) write(k *key, value string) bool {
	if !k.canReturn(o.value) && o.reads < k.readers[o.value] {
		return false
	}
	o.value, o.reads = "", 0
	if k.seen[value] {
		o.value = value
	}
	return true
}

func (o *object) add(k *key, element string) bool {
	at, found := slices.BinarySearch(o.items, element)
	if found {
		return true
	}
	// Every remaining read must contain the element.
	if len(k.results)-o.reads > k.readers[element] {
		return false
	}
	o.items = slices.Insert(slices.Clip(o.items), at, element)
	return true
}

func (o *object) append(k *key, item string) bool {
	// After the last read, the order of items no longer matters.
	if o.reads == len(k.results) {
		return true
	}
	// Reads are placed in the order of their lengths, so this is the next one.
	next := k.results[o.reads]
	if len(next) <= len(o.items) || next[len(o.items)] != item {
		return false
	}
	o.items = append(slices.Clip(o.items), item)
	return true
}
