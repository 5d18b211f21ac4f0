package main

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/rest"
)

const (
	tickInterval       = 300 * time.Millisecond
	turnLength         = 2 * time.Second
	convergenceTimeout = 90 * time.Second
	// The nodes must agree for this long, since a write of unknown outcome may still be on its way.
	quietPeriod = 3 * time.Second
)

// A marking says what makes an object a lock. It is also the name of the object's namespace.
type marking string

const (
	unmarked        marking = "unmarked"
	markedObject    marking = "marked-object"
	markedNamespace marking = "marked-namespace"
)

type verb string

const (
	create          verb = "create"
	put             verb = "put"
	patch           verb = "patch"
	putStatus       verb = "put status"
	patchStatus     verb = "patch status"
	deleteByVersion verb = "delete by version"
	deleteByUID     verb = "delete by uid"
	renew           verb = "renew"
	takeOver        verb = "take over"
)

// A workload lists the verbs to draw from while its object exists.
type workload struct {
	name   string
	custom bool
	verbs  []verb
}

var workloads = []workload{
	{"update", false, []verb{put, patch}},
	{"status", true, []verb{putStatus, patchStatus, putStatus, put, patch}},
	{"lifecycle", false, []verb{put, patch, deleteByVersion}},
	// This object is never updated, so its uid identifies its state.
	{"name", false, []verb{deleteByUID}},
}

// A document is a ConfigMap, a Lease or a Register, the test's custom resource.
type document struct {
	metav1.TypeMeta   `json:",inline"`
	metav1.ObjectMeta `json:"metadata"`
	Data              map[string]string `json:"data,omitempty"`
	Status            map[string]string `json:"status,omitempty"`
	Spec              *leaseSpec        `json:"spec,omitempty"`
}

// state spans several fields, of which a write changes one. A merge of two writes thus gives a state that nobody wrote.
func (d *document) state() state {
	if d == nil {
		return absent
	}
	if d.Spec != nil {
		return state(d.Spec.Holder + "@" + d.Spec.RenewTime)
	}
	return state(d.Data["put"] + "|" + d.Data["patch"] + "/" + d.Status["value"])
}

// An object is one name in the API, for which a client at each node competes.
type object struct {
	name     string
	marking  marking
	workload workload
	// Objects tick at different moments, so that a fault is likely to hit a write in flight.
	phase   time.Duration
	history history
}

func newObjects(prefix string, workloads []workload) []*object {
	var objects []*object
	for _, m := range []marking{unmarked, markedObject, markedNamespace} {
		for _, w := range workloads {
			name := fmt.Sprintf("%s-%s-%s", prefix, m, w.name)
			objects = append(objects, &object{name: name, marking: m, workload: w, phase: rand.N(tickInterval)})
		}
	}
	return objects
}

// keepWriting reads and writes at one node. Clients share their ticks so that they collide.
// Every other turn belongs to one client alone, since one whose reads lag would otherwise never win.
func (o *object) keepWriting(ctx context.Context, nodes []node, index int) {
	n, firstTurn := nodes[index], int(o.phase)
	for serial := 0; ctx.Err() == nil; serial++ {
		time.Sleep(tickInterval - (now()+o.phase)%tickInterval)
		turn := firstTurn + int(now()/turnLength)
		if turn%2 == 0 && turn/2%len(nodes) != index || turn%2 == 1 && rand.N(2) == 0 {
			continue
		}
		if current, err := o.read(n); err == nil {
			o.write(n, current, fmt.Sprintf("%s-%d", n.name, serial))
		}
	}
}

func (o *object) isLease() bool { return o.workload.name == leaseWorkload.name }

func (o *object) collection(request *rest.Request) *rest.Request {
	if o.isLease() {
		return request.AbsPath("/apis/coordination.k8s.io/v1").Namespace(string(o.marking)).Resource("leases")
	}
	if o.workload.custom {
		return request.AbsPath("/apis/example.com/v1").Namespace(string(o.marking)).Resource("registers")
	}
	return request.AbsPath("/api/v1").Namespace(string(o.marking)).Resource("configmaps")
}

// read returns nil if the node does not have the object.
func (o *object) read(n node) (*document, error) {
	body, err := send(o.collection(n.api.Get()).Name(o.name), nil).Raw()
	if apierrors.IsNotFound(err) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	found := &document{Data: map[string]string{}}
	return found, json.Unmarshal(body, found)
}

// write changes the document on the condition that it is still current, and records the attempt.
func (o *object) write(n node, d *document, value string) {
	w := write{Node: n.name, Verb: create, From: d.state()}
	if d != nil {
		w.Verb = o.workload.verbs[rand.N(len(o.workload.verbs))]
	}
	var request *rest.Request
	var body any
	switch w.Verb {
	case create:
		d = o.newDocument(value)
		request, body = n.api.Post(), d
	case put:
		d.Data["put"] = value
		request, body = n.api.Put().Name(o.name), d
	case renew:
		d.Spec = heldBy(d.Spec.Holder)
		request, body = n.api.Put().Name(o.name), d
	case takeOver:
		d.Spec = heldBy(value)
		request, body = n.api.Put().Name(o.name), d
	case patch:
		d.Data["patch"] = value
		request = n.api.Patch(types.MergePatchType).Name(o.name)
		body = document{ObjectMeta: metav1.ObjectMeta{ResourceVersion: d.ResourceVersion}, Data: map[string]string{"patch": value}}
	case putStatus:
		d.Status = map[string]string{"value": value}
		request, body = n.api.Put().Name(o.name).SubResource("status"), d
	case patchStatus:
		d.Status = map[string]string{"value": value}
		request = n.api.Patch(types.MergePatchType).Name(o.name).SubResource("status")
		body = document{ObjectMeta: metav1.ObjectMeta{ResourceVersion: d.ResourceVersion}, Status: d.Status}
	case deleteByVersion:
		request, body, d = n.api.Delete().Name(o.name), metav1.NewRVDeletionPrecondition(d.ResourceVersion), nil
	case deleteByUID:
		request, body, d = n.api.Delete().Name(o.name), metav1.NewPreconditionDeleteOptions(string(d.UID)), nil
	}
	if w.Verb != patch && w.Verb != patchStatus {
		request.SetHeader("Content-Type", "application/json")
	}
	w.To, w.Time, w.Call = d.state(), time.Now(), now()
	result := send(o.collection(request), body)
	w.Return, w.Outcome = now(), outcomeOf(result)
	if err := result.Error(); err != nil {
		w.Error = err.Error()
	}
	o.history.add(w)
}

func (o *object) newDocument(value string) *document {
	d := &document{Data: map[string]string{"put": value}}
	d.APIVersion, d.Kind, d.Name = "v1", "ConfigMap", o.name
	if o.workload.custom {
		d.APIVersion, d.Kind = "example.com/v1", "Register"
	}
	if o.isLease() {
		d.APIVersion, d.Kind, d.Data, d.Spec = "coordination.k8s.io/v1", "Lease", nil, heldBy(value)
	}
	if o.marking == markedObject {
		d.Annotations = map[string]string{"skein.dev/lock": "true"}
	}
	return d
}

// converged waits until all nodes hold the same state, and returns it.
func (o *object) converged(nodes []node) (state, error) {
	var before map[string]state
	for deadline := now() + convergenceTimeout; now() < deadline; time.Sleep(quietPeriod) {
		states := map[string]state{}
		for _, n := range nodes {
			if d, err := o.read(n); err == nil {
				states[n.name] = d.state()
			}
		}
		distinct := slices.Compact(slices.Collect(maps.Values(states)))
		if len(states) == len(nodes) && len(distinct) == 1 && maps.Equal(states, before) {
			return distinct[0], nil
		}
		before = states
	}
	return absent, fmt.Errorf("the nodes did not converge: %v", before)
}
