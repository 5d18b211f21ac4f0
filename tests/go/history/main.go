// Command history sends concurrent conditional writes to all nodes of a cluster, and checks that they are linearizable.
//
// It answers each line on its standard input with the counts of outcomes so far. At the end of the input it stops writing,
// waits for the nodes to converge, and prints a verdict on each object. tests/operators/test_linearizable.py injects the faults.
package main

import (
	"bufio"
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"os"
	"sync"
)

func main() {
	kubeconfig := flag.String("kubeconfig", "", "a kubeconfig with one context for each node")
	prefix := flag.String("prefix", "history", "the prefix of the objects' names, which must be new")
	evidence := flag.String("evidence", os.TempDir(), "the directory for the histories that fail")
	leases := flag.Bool("leases", false, "write Leases instead of other objects")
	flag.Parse()
	nodes, err := connect(*kubeconfig, os.Getenv("TOKEN"))
	if err != nil {
		log.Fatalf("failed to load %s: %v", *kubeconfig, err)
	}

	objects := newObjects(*prefix, workloads)
	if *leases {
		objects = newObjects(*prefix, []workload{leaseWorkload})
	}
	writing, stop := context.WithCancel(context.Background())
	var clients sync.WaitGroup
	for _, object := range objects {
		for index := range nodes {
			clients.Go(func() { object.keepWriting(writing, nodes, index) })
		}
	}
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		report(objects, func(o *object) any { return o.history.counts() })
	}
	stop()
	clients.Wait()
	report(objects, func(o *object) any { return judge(o, nodes, *evidence) })
}

// judge returns what is wrong with an object's history.
func judge(o *object, nodes []node, evidence string) []string {
	problems := []string{}
	if final, err := o.converged(nodes); err != nil {
		problems = append(problems, err.Error())
	} else if o.isLease() {
		problems = append(problems, o.history.checkLease(final)...)
	} else {
		problems = append(problems, o.history.check(final, o.marking != unmarked)...)
	}
	if len(problems) == 0 {
		return problems
	}
	path, err := o.history.save(evidence, o.name)
	if err != nil {
		return append(problems, fmt.Sprintf("failed to save the history: %v", err))
	}
	return append(problems[:min(len(problems), 4)], "the history is in "+path)
}

// report prints one line of JSON with a value for each object, by MARKING/WORKLOAD.
func report(objects []*object, describe func(*object) any) {
	values := map[string]any{}
	var mutex sync.Mutex
	var all sync.WaitGroup
	for _, o := range objects {
		all.Go(func() {
			value := describe(o)
			mutex.Lock()
			defer mutex.Unlock()
			values[string(o.marking)+"/"+o.workload.name] = value
		})
	}
	all.Wait()
	if err := json.NewEncoder(os.Stdout).Encode(values); err != nil {
		log.Fatal(err)
	}
}
