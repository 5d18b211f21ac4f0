package main

import (
	"encoding/json"
	"io"
	"log"
	"net/http"
	"net/url"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/net/websocket"
	"sigs.k8s.io/gateway-api/conformance/utils/roundtripper"
)

// serveHTTP serves the ports that the suite's Services name until one fails.
func serveHTTP() error {
	handler, failed := new(echo), make(chan error)
	// Without HTTP/1 on this port, a gateway that ignores appProtocol fails.
	h2c := http.Server{Addr: ":3001", Handler: handler, Protocols: new(http.Protocols)}
	h2c.Protocols.SetUnencryptedHTTP2(true)
	go func() { failed <- h2c.ListenAndServe() }()
	go func() { failed <- http.ListenAndServe(":3000", handler) }()
	if key := os.Getenv("TLS_SERVER_PRIVKEY"); key != "" {
		go func() { failed <- http.ListenAndServeTLS(":8443", os.Getenv("TLS_SERVER_CERT"), key, handler) }()
	}
	return <-failed
}

// echo answers a request with its description.
type echo struct {
	// attempts holds an *atomic.Int64 for each `uuid` of the tests of retries.
	attempts sync.Map
}

func (e *echo) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if r.URL.Path == "/ws" {
		websocket.Handler(func(peer *websocket.Conn) { _, _ = io.Copy(peer, peer) }).ServeHTTP(w, r)
		return
	}
	query := r.URL.Query()
	if status, err := strconv.Atoi(query.Get("responseCode")); err == nil && e.mustFail(query) {
		w.WriteHeader(status)
		return
	}
	// The tests of mirrors count these words in the pod's log.
	log.Printf("Echoing back request made to %s to client", r.RequestURI)
	if delay, err := time.ParseDuration(query.Get("delay")); err == nil {
		time.Sleep(delay)
	}
	for pair := range strings.SplitSeq(strings.Join(r.Header.Values("X-Echo-Set-Header"), ","), ",") {
		if name, value, ok := strings.Cut(strings.TrimSpace(pair), ":"); ok {
			// Header.Set would change the name's case, which a test varies.
			w.Header()[name] = []string{strings.Join(append(w.Header()[name], value), ",")}
		}
	}
	w.Header().Set("Content-Type", "application/json")
	if err := json.NewEncoder(w).Encode(describe(r)); err != nil {
		log.Print(err)
	}
}

// mustFail counts an attempt, and reports whether it is one of the first `succeedAfter`.
func (e *echo) mustFail(query url.Values) bool {
	count, _ := e.attempts.LoadOrStore(query.Get("uuid"), new(atomic.Int64))
	failures, err := strconv.ParseInt(query.Get("succeedAfter"), 10, 64)
	return err != nil || count.(*atomic.Int64).Add(1) <= failures
}

func describe(r *http.Request) roundtripper.CapturedRequest {
	seen := roundtripper.CapturedRequest{
		Path: r.RequestURI, Host: r.Host, Method: r.Method, Protocol: r.Proto, Headers: r.Header,
		Namespace: os.Getenv("NAMESPACE"), Pod: os.Getenv("POD_NAME"),
	}
	if r.TLS != nil {
		seen.TLS = roundtripper.TLS{ServerName: r.TLS.ServerName, NegotiatedProtocol: r.TLS.NegotiatedProtocol}
	}
	return seen
}
