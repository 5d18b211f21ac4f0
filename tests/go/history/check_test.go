package main

import (
	"testing"
	"time"
)

func TestCheck(t *testing.T) {
	swap := func(from, to state, result outcome) write { return write{From: from, To: to, Outcome: result} }
	// The writes of a case follow the creation of "a", one after the other.
	for name, c := range map[string]struct {
		legal  bool
		final  state
		writes []write
	}{
		"stale read":           {true, "b", []write{swap("a", "b", accepted), swap("a", "c", conflict)}},
		"unknown, no effect":   {true, "c", []write{swap("a", "b", unknown), swap("a", "c", accepted)}},
		"unknown, late effect": {true, "b", []write{swap(absent, "b", unknown), swap("a", absent, accepted)}},
		"unknown deletes":      {true, "b", []write{swap("a", absent, unknown), swap(absent, "b", accepted), swap("a", absent, unknown)}},
		"fork":                 {false, "c", []write{swap("a", "b", accepted), swap("a", "c", accepted)}},
		"lost write":           {false, "a", []write{swap("a", "b", accepted)}},
		"lost delete":          {false, "a", []write{swap("a", absent, accepted)}},
		"create before delete": {false, "b", []write{swap(absent, "b", accepted), swap("a", absent, accepted)}},
		"unknown wins a merge": {false, "b", []write{swap("a", "b", unknown), swap("a", "c", accepted)}},
		"refused but read":     {false, "a", []write{swap("a", "b", unavailable), swap("b", "c", conflict)}},
		"lock decided locally": {false, "b", []write{swap("a", "b", local)}},
	} {
		var h history
		for i, w := range append([]write{swap(absent, "a", accepted)}, c.writes...) {
			w.Call, w.Return = time.Duration(2*i), time.Duration(2*i+1)
			h.add(w)
		}
		if problems := h.check(c.final, true); (len(problems) == 0) != c.legal {
			t.Errorf("%s: legal is %v, but the problems are %v", name, c.legal, problems)
		}
	}
}

func TestCheckLease(t *testing.T) {
	// The write of a case follows the creation of "a@1" and its renewal to "a@3".
	for name, c := range map[string]struct {
		legal bool
		last  write
	}{
		"takeover":       {true, write{Verb: takeOver, From: "a@3", To: "b@4"}},
		"fence":          {true, write{From: "a@9", To: "a@4"}},
		"late takeover":  {true, write{Verb: takeOver, From: "a@9", To: "b@4", Call: leaseDuration}},
		"early takeover": {false, write{Verb: takeOver, From: "a@9", To: "b@4"}},
		"lost renewal":   {false, write{From: "a@1", To: "a@4"}},
		"early fence":    {false, write{Node: "other", From: "a@2", To: "a@4"}},
		"other holder":   {false, write{From: "b@9", To: "b@4"}},
	} {
		var h history
		for i, w := range []write{{From: absent, To: "a@1"}, {From: "a@1", To: "a@3"}, c.last} {
			w.Outcome, w.Call, w.Return = accepted, w.Call+time.Duration(2*i), w.Call+time.Duration(2*i+1)
			h.add(w)
		}
		if problems := h.checkLease(c.last.To); (len(problems) == 0) != c.legal {
			t.Errorf("%s: legal is %v, but the problems are %v", name, c.legal, problems)
		}
	}
}
