package main

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/anishathalye/porcupine"
)

const checkTimeout = 2 * time.Minute

// register is the model of a compare-and-swap register, for writes that took effect.
var register = porcupine.Model{
	Init: func() any { return absent },
	Step: func(current, input, _ any) (bool, any) {
		w := input.(write)
		return current == w.From, w.To
	},
}

// check returns what is wrong with a complete history, after which all nodes hold the state final.
func (h *history) check(final state, isLock bool) []string {
	var problems []string
	for _, w := range h.writes {
		if w.Outcome == unexpected || isLock && w.Outcome == local {
			problems = append(problems, fmt.Sprintf("wrong answer: %v %s", w, w.Error))
		}
	}
	if !isLock && slices.ContainsFunc(h.writes, func(w write) bool { return w.Outcome == local }) {
		return problems
	}
	chain := effective(h.writes, final)
	if result := porcupine.CheckOperationsTimeout(register, operations(chain, final), checkTimeout); result != porcupine.Ok {
		problems = append(problems, fmt.Sprintf("Porcupine's verdict on %d writes that end in %s: %s", len(chain), final, result))
		problems = append(problems, forks(chain)...)
	}
	return append(problems, dirtyReads(h.writes, chain)...)
}

// effective returns the writes that took effect. Left to Porcupine, each unknown outcome would double the search.
//
// States are unique, and only a client that has read one can replace it. So a write took effect exactly if its state was read,
// and a delete exactly if nothing else explains why its state is gone.
func effective(writes []write, final state) []write {
	read, explained := map[state]bool{final: true}, map[state]bool{final: true}
	for _, w := range writes {
		read[w.From] = true
	}
	var chain, deletes []write
	for _, w := range writes {
		switch {
		case w.Outcome == unknown && w.To == absent:
			deletes = append(deletes, w)
		case w.Outcome == accepted, w.Outcome == local, w.Outcome == unknown && read[w.To]:
			chain, explained[w.From] = append(chain, w), true
		}
	}
	// The earliest delete of a state fits wherever a later one would.
	slices.SortFunc(deletes, func(a, b write) int { return cmp.Compare(a.Call, b.Call) })
	for _, w := range deletes {
		if !explained[w.From] {
			chain, explained[w.From] = append(chain, w), true
		}
	}
	return chain
}

// operations ends the writes with a read of the final state. Other reads are left out, since they may be stale.
func operations(chain []write, final state) []porcupine.Operation {
	const end = math.MaxInt64
	var all []porcupine.Operation
	for _, w := range chain {
		if w.Outcome == unknown {
			w.Return = end - 2
		}
		all = append(all, porcupine.Operation{Input: w, Call: int64(w.Call), Return: int64(w.Return)})
	}
	return append(all, porcupine.Operation{Input: write{From: final, To: final}, Call: end - 1, Return: end})
}

// forks names the pairs of writes that replaced the same state, which is the usual reason for an illegal history.
func forks(chain []write) []string {
	var found []string
	successors := map[state]write{}
	for _, w := range chain {
		if other, ok := successors[w.From]; ok && w.From != absent {
			found = append(found, fmt.Sprintf("both took effect: %v and %v", other, w))
		}
		successors[w.From] = w
	}
	return found
}

// dirtyReads names the reads of data or of a status that is not in the chain, as after a refused write or a merge.
// The two are checked apart, since a node that catches up may get one before the other.
func dirtyReads(writes, chain []write) []string {
	var found []string
	knownData, knownStatus := map[string]bool{string(absent): true}, map[string]bool{"": true}
	for _, w := range chain {
		data, status, _ := strings.Cut(string(w.To), "/")
		knownData[data], knownStatus[status] = true, true
	}
	for _, w := range writes {
		if data, status, _ := strings.Cut(string(w.From), "/"); !knownData[data] || !knownStatus[status] {
			found = append(found, fmt.Sprintf("no successful write gave the state that was read for %v", w))
		}
	}
	return found
}
