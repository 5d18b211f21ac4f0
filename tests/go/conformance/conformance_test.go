// Package conformance runs the Gateway API project's conformance suite against the cluster of $KUBECONFIG.
// tests/operators/test_gateway_conformance.py prepares that cluster and passes the suite's flags.
package conformance

import (
	"testing"

	"sigs.k8s.io/gateway-api/conformance"
)

func TestConformance(t *testing.T) {
	conformance.RunConformance(t)
}
