// The store as a model for Porcupine: keys that are registers, sets or lists.
//
// Porcupine must place every operation. An operation with an unknown outcome that never happened
// is placed after all completed operations, where the model accepts everything.

package main

import (
	"hash/maphash"
	"slices"

	"github.com/anishathalye/porcupine"
)

// A store is the state at one point of an order. It is never changed in place.
type store struct {
	// remaining counts the completed operations that are not placed yet.
	remaining int
	objects   []object
}

func newModel(part []operation) porcupine.Model {
	keys := survey(part)
	initial := store{objects: make([]object, len(keys))}
	for i := range initial.objects {
		initial.objects[i].value = absent
	}
	for _, op := range part {
		if op.Return != nil {
			initial.remaining++
		}
	}
	seed := maphash.MakeSeed()
	return porcupine.Model{
		Init: func() any { return initial },
		Step: func(state, input, _ any) (bool, any) {
			return step(keys, state.(store), input.(*operation))
		},
		Equal: func(a, b any) bool {
			return slices.EqualFunc(a.(store).objects, b.(store).objects, object.equal)
		},
		Hash: func(state any) (sum uint64) {
			for _, o := range state.(store).objects {
				sum = sum*31 + maphash.String(seed, o.value)
			}
			return sum
		},
	}
}

func step(keys map[string]*key, before store, op *operation) (bool, any) {
	if before.remaining == 0 {
		return true, before
	}
	completed := op.Return != nil
	// If nothing saw an operation with an unknown outcome, the end of the order is as good as any position.
	if !completed && !wasSeen(keys, op) {
		return false, nil
	}
	after := store{before.remaining, slices.Clone(before.objects)}
	if completed {
		after.remaining--
	}
	for _, a := range op.Accesses {
		k := keys[a.Key]
		if (completed || a.F != "read") && !after.objects[k.index].apply(k, a, completed) {
			return false, nil
		}
	}
	return true, after
}
