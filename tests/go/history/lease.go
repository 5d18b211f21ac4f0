package main

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/anishathalye/porcupine"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

const leaseDuration = 15 * time.Second

// Clients take a Lease over without waiting for it to expire, so only the server can protect a holder.
var leaseWorkload = workload{"lease", false, append(slices.Repeat([]verb{renew}, 7), takeOver)}

type leaseSpec struct {
	Holder    string `json:"holderIdentity"`
	Seconds   int    `json:"leaseDurationSeconds"`
	RenewTime string `json:"renewTime"`
}

func heldBy(holder string) *leaseSpec {
	return &leaseSpec{holder, int(leaseDuration.Seconds()), time.Now().UTC().Format(metav1.RFC3339Micro)}
}

func (s state) holder() string {
	holder, _, _ := strings.Cut(string(s), "@")
	return holder
}

// precedes reports whether two states of a Lease differ only in that s has the earlier renewTime.
func (s state) precedes(other state) bool { return s.holder() == other.holder() && s < other }

type leaseState struct {
	value                   state
	renewed, protectedUntil time.Duration
}

// leaseModel is a compare-and-swap register in which the server may advance renewTime to a value that no client wrote.
// The holder then stays until its last renewal has expired.
func leaseModel(writes []write) porcupine.Model {
	written := map[state]bool{}
	for _, w := range writes {
		written[w.To] = true
	}
	return porcupine.Model{
		Init: func() any { return leaseState{value: absent} },
		Step: func(current, input, _ any) (bool, any) {
			s, w := current.(leaseState), input.(write)
			if !written[w.From] && s.value.precedes(w.From) {
				s.value, s.protectedUntil = w.From, s.renewed+leaseDuration
			}
			isEarly := w.Verb == takeOver && w.Outcome == accepted && w.Return < s.protectedUntil
			return s.value == w.From && !isEarly, leaseState{w.To, w.Call, s.protectedUntil}
		},
	}
}

// checkLease returns what is wrong with the complete history of a Lease.
func (h *history) checkLease(final state) []string {
	chain := effective(h.writes, final)
	problems := forks(chain)
	if result := porcupine.CheckOperationsTimeout(leaseModel(h.writes), operations(chain, final), checkTimeout); result != porcupine.Ok {
		problems = append(problems, fmt.Sprintf("Porcupine's verdict on %d writes that end in %s: %s", len(chain), final, result))
	}
	acknowledged := map[string]state{}
	for _, w := range h.writes {
		if w.From.precedes(acknowledged[w.Node]) {
			problems = append(problems, fmt.Sprintf("an earlier time than %s was read for %v", acknowledged[w.Node], w))
		}
		switch w.Outcome {
		case accepted:
			acknowledged[w.Node] = w.To
		case unexpected, local:
			problems = append(problems, fmt.Sprintf("wrong answer: %v %s", w, w.Error))
		}
	}
	return problems
}
