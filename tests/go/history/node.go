package main

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"strings"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"
)

const requestTimeout = 30 * time.Second

// A node is a client of one node's API.
type node struct {
	name string
	api  *rest.RESTClient
}

// connect returns a client for each context of a kubeconfig. The token replaces the kubeconfig's credentials.
func connect(kubeconfig, token string) ([]node, error) {
	file, err := clientcmd.LoadFromFile(kubeconfig)
	if err != nil {
		return nil, err
	}
	var nodes []node
	for name := range file.Contexts {
		config, err := clientcmd.NewNonInteractiveClientConfig(*file, name, &clientcmd.ConfigOverrides{}, nil).ClientConfig()
		if err != nil {
			return nil, err
		}
		config = dynamic.ConfigFor(rest.AnonymousClientConfig(config))
		config.BearerToken, config.QPS, config.WarningHandler = token, -1, rest.NoWarnings{}
		config.Proxy = http.ProxyURL(nil)
		api, err := rest.UnversionedRESTClientFor(config)
		if err != nil {
			return nil, err
		}
		nodes = append(nodes, node{name, api})
	}
	return nodes, nil
}

// send makes one attempt. By default client-go repeats a request after a 504, and the 409 that follows would hide its effect.
func send(request *rest.Request, body any) rest.Result {
	if body != nil {
		encoded, err := json.Marshal(body)
		if err != nil {
			panic(err)
		}
		request.Body(encoded)
	}
	ctx, cancel := context.WithTimeout(context.Background(), requestTimeout)
	defer cancel()
	return request.MaxRetries(0).Do(ctx)
}

func outcomeOf(result rest.Result) outcome {
	if result.Error() == nil {
		for _, warning := range result.Warnings() {
			if strings.Contains(warning.Text, "without a leader") {
				return local
			}
		}
		return accepted
	}
	var status apierrors.APIStatus
	if !errors.As(result.Error(), &status) {
		return unknown
	}
	switch status.Status().Code {
	case http.StatusConflict, http.StatusNotFound:
		return conflict
	case http.StatusServiceUnavailable:
		return unavailable
	case http.StatusGatewayTimeout:
		return unknown
	default:
		return unexpected
	}
}
