// Command gatewayecho stands in for the images of the conformance suite, which a testnet cannot pull. The suite's manifests
// choose its protocol. The servers for gRPC, TCP and UDP are the suite's own packages.
package main

import (
	"log"
	"os"
	"slices"

	"github.com/miekg/dns"
	"sigs.k8s.io/gateway-api/conformance/echo-basic/grpc"
	"sigs.k8s.io/gateway-api/conformance/echo-basic/tcpserver"
	"sigs.k8s.io/gateway-api/conformance/echo-basic/udpechoserver"
)

func main() {
	switch {
	case os.Getenv("GRPC_ECHO_SERVER") != "":
		grpc.Main()
	case os.Getenv("TCP_ECHO_SERVER") != "":
		tcpserver.Main()
	case os.Getenv("UDP_ECHO_SERVER") != "":
		udpechoserver.Main()
	case slices.Contains(os.Args, "-conf"):
		log.Fatal(serveDNS())
	default:
		log.Fatal(serveHTTP())
	}
}

// serveDNS takes the place of CoreDNS, from which the suite wants any reply. It forwards nothing.
func serveDNS() error {
	return dns.ListenAndServe(":53", "udp", dns.HandlerFunc(func(w dns.ResponseWriter, query *dns.Msg) {
		if err := w.WriteMsg(new(dns.Msg).SetReply(query)); err != nil {
			log.Print(err)
		}
	}))
}
