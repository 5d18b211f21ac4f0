// Command kstatus judges objects with the library behind the health checks of Flux and Helm 4.
//
// It reads JSON objects from its standard input, and prints a line of JSON with the status and the message of each.
package main

import (
	"encoding/json"
	"errors"
	"io"
	"log"
	"os"

	"github.com/fluxcd/cli-utils/pkg/kstatus/status"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
)

func main() {
	input, output := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	for {
		var object unstructured.Unstructured
		if err := input.Decode(&object); errors.Is(err, io.EOF) {
			return
		} else if err != nil {
			log.Fatalf("failed to read an object: %v", err)
		}
		result, err := status.Compute(&object)
		if err != nil {
			log.Fatalf("failed to judge %s: %v", object.GetName(), err)
		}
		if err := output.Encode(map[string]string{"status": result.Status.String(), "message": result.Message}); err != nil {
			log.Fatalf("failed to print the status: %v", err)
		}
	}
}
