package main

import (
	"encoding/json"
	"fmt"
	"os"
	"sync"
	"time"
)

var started = time.Now()

// now reads the monotonic clock.
func now() time.Duration { return time.Since(started) }

// A state identifies an object's content on every node, which a resourceVersion cannot. Only absent occurs twice.
type state string

const absent state = "absent"

type outcome string

const (
	accepted    outcome = "accepted"
	local       outcome = "local"       // Accepted with the warning that no leader decided it.
	conflict    outcome = "conflict"    // No effect. It may be spurious, so it says nothing about the state.
	unavailable outcome = "unavailable" // No effect.
	unknown     outcome = "unknown"     // May take effect once, at any time after its call.
	unexpected  outcome = "unexpected"  // A status code that a valid write must not get.
)

// A write is an attempt to replace the state From, which the client has just read at Node, with To.
type write struct {
	Time         time.Time // For comparison with the agents' logs.
	Node         string
	Verb         verb
	From, To     state
	Outcome      outcome
	Call, Return time.Duration
	Error        string `json:",omitempty"`
}

func (w write) String() string {
	return fmt.Sprintf("[%s %s at %s, %s to %s: %s]", w.Time.UTC().Format("15:04:05.000"), w.Verb, w.Node, w.From, w.To, w.Outcome)
}

// A history holds the writes to one object.
type history struct {
	mutex  sync.Mutex
	writes []write
}

func (h *history) add(w write) {
	h.mutex.Lock()
	defer h.mutex.Unlock()
	h.writes = append(h.writes, w)
}

// counts returns the number of writes by NODE/OUTCOME.
func (h *history) counts() map[string]int {
	h.mutex.Lock()
	defer h.mutex.Unlock()
	counts := map[string]int{}
	for _, w := range h.writes {
		counts[w.Node+"/"+string(w.Outcome)]++
	}
	return counts
}

// save writes a new file of JSON lines and returns its path.
func (h *history) save(directory, name string) (string, error) {
	file, err := os.CreateTemp(directory, name+"-*.jsonl")
	if err != nil {
		return "", err
	}
	defer file.Close()
	for _, w := range h.writes {
		if err := json.NewEncoder(file).Encode(w); err != nil {
			return "", err
		}
	}
	return file.Name(), nil
}
