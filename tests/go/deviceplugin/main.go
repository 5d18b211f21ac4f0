// A device plugin whose devices and faults a test sets in the file /control/state.json.
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"log"
	"maps"
	"net"
	"os"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	api "k8s.io/kubelet/pkg/apis/deviceplugin/v1beta1"
)

const (
	resource     = "test.skein.dev/card"
	endpoint     = "card.sock"
	pollInterval = 200 * time.Millisecond
)

type state struct {
	Health map[string]string // by device ID
	Mount  string            // the host path that containers get at /driver
	CDI    []string
	Fail   string // the method that returns an error
}

func load() (current state) {
	data, err := os.ReadFile("/control/state.json")
	check(err)
	check(json.Unmarshal(data, &current))
	return current
}

// record logs a call, and returns an error if the test asks for one.
func record(method string, ids []string) error {
	fmt.Println(method, strings.Join(ids, " "))
	if load().Fail == method {
		return fmt.Errorf("the card is on fire")
	}
	return nil
}

type plugin struct {
	api.UnimplementedDevicePluginServer
}

func (plugin) GetDevicePluginOptions(context.Context, *api.Empty) (*api.DevicePluginOptions, error) {
	return &api.DevicePluginOptions{PreStartRequired: true, GetPreferredAllocationAvailable: true}, nil
}

func (plugin) ListAndWatch(_ *api.Empty, stream api.DevicePlugin_ListAndWatchServer) error {
	var sent map[string]string
	for ; stream.Context().Err() == nil; time.Sleep(pollInterval) {
		current := load().Health
		if maps.Equal(current, sent) {
			continue
		}
		list := &api.ListAndWatchResponse{}
		for id, health := range current {
			topology := &api.TopologyInfo{Nodes: []*api.NUMANode{{ID: 1}}}
			list.Devices = append(list.Devices, &api.Device{ID: id, Health: health, Topology: topology})
		}
		if err := stream.Send(list); err != nil {
			return err
		}
		sent = current
	}
	return nil
}

// GetPreferredAllocation prefers the last IDs, since an agent that does not ask takes the first.
func (plugin) GetPreferredAllocation(_ context.Context, request *api.PreferredAllocationRequest) (*api.PreferredAllocationResponse, error) {
	container := request.ContainerRequests[0]
	ids := slices.Sorted(slices.Values(container.AvailableDeviceIDs))
	ids = ids[len(ids)-int(container.AllocationSize):]
	responses := []*api.ContainerPreferredAllocationResponse{{DeviceIDs: ids}}
	return &api.PreferredAllocationResponse{ContainerResponses: responses}, record("GetPreferredAllocation", ids)
}

func (plugin) Allocate(_ context.Context, request *api.AllocateRequest) (*api.AllocateResponse, error) {
	ids, current := request.ContainerRequests[0].DevicesIds, load()
	response := &api.ContainerAllocateResponse{
		Envs:        map[string]string{"CARDS": strings.Join(ids, " ")},
		Annotations: map[string]string{resource: strings.Join(ids, " ")},
	}
	for _, id := range ids {
		response.Devices = append(response.Devices, &api.DeviceSpec{HostPath: "/dev/zero", ContainerPath: "/dev/cards/" + id, Permissions: "rw"})
		// Like Intel's GPU plugin, it repeats its mounts for each device, and mounts a device file.
		response.Mounts = append(response.Mounts,
			&api.Mount{HostPath: current.Mount, ContainerPath: "/driver", ReadOnly: true},
			&api.Mount{HostPath: "/dev/zero", ContainerPath: "/dev/by-path/pci-0000:00:02.0-card", ReadOnly: true})
	}
	for _, name := range current.CDI {
		response.CdiDevices = append(response.CdiDevices, &api.CDIDevice{Name: name})
	}
	return &api.AllocateResponse{ContainerResponses: []*api.ContainerAllocateResponse{response}}, record("Allocate", ids)
}

func (plugin) PreStartContainer(_ context.Context, request *api.PreStartContainerRequest) (*api.PreStartContainerResponse, error) {
	return &api.PreStartContainerResponse{}, record("PreStartContainer", request.DevicesIds)
}

// register sends the socket's path as the authority, which is invalid, but is what plugins that dial a plain path do.
func register(name string) error {
	connection, err := grpc.NewClient("unix://"+api.KubeletSocket, grpc.WithAuthority(api.KubeletSocket),
		grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		return err
	}
	defer connection.Close()
	request := &api.RegisterRequest{Version: api.Version, Endpoint: endpoint, ResourceName: name}
	_, err = api.NewRegistrationClient(connection).Register(context.Background(), request, grpc.WaitForReady(true))
	return err
}

// serve returns when a restarted kubelet has deleted the socket.
func serve() {
	socket := api.DevicePluginPath + endpoint
	check(os.RemoveAll(socket))
	listener, err := net.Listen("unix", socket)
	check(err)
	server := grpc.NewServer()
	defer server.Stop()
	api.RegisterDevicePluginServer(server, plugin{})
	go server.Serve(listener)
	check(register(resource))
	for ; err == nil; time.Sleep(pollInterval) {
		_, err = os.Stat(socket)
	}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func main() {
	fmt.Println("registering as cpu:", register("cpu"))
	for {
		serve()
	}
}
