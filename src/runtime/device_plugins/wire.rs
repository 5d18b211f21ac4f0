//! The messages of the kubelet's device plugin API, `v1beta1`.

use prost::Message;

use skein_kubelet::persistent::StringMap;

/// A plugin's announcement. As upstream, its options are ignored in favour of `GetDevicePluginOptions`.
#[derive(Clone, PartialEq, Message)]
pub struct RegisterRequest {
    #[prost(string, tag = "1")]
    pub version: String,
    #[prost(string, tag = "2")]
    pub endpoint: String,
    #[prost(string, tag = "3")]
    pub resource: String,
}

/// `DevicePluginOptions`.
#[derive(Clone, PartialEq, Message)]
pub struct Options {
    #[prost(bool, tag = "1")]
    pub needs_pre_start: bool,
    #[prost(bool, tag = "2")]
    pub has_preferences: bool,
}

/// `ListAndWatchResponse`.
#[derive(Clone, PartialEq, Message)]
pub struct DeviceList {
    #[prost(message, repeated, tag = "1")]
    pub devices: Vec<Device>,
}

/// A device, without its NUMA topology.
#[derive(Clone, PartialEq, Message)]
pub struct Device {
    #[prost(string, tag = "1")]
    pub id: String,
    #[prost(string, tag = "2")]
    pub health: String,
}

/// `ContainerAllocateRequest`, `ContainerPreferredAllocationResponse` and `PreStartContainerRequest`.
#[derive(Clone, PartialEq, Message)]
pub struct Ids {
    #[prost(string, repeated, tag = "1")]
    pub ids: Vec<String>,
}

/// `AllocateRequest` and `PreferredAllocationResponse`.
#[derive(Clone, PartialEq, Message)]
pub struct IdsByContainer {
    #[prost(message, repeated, tag = "1")]
    pub containers: Vec<Ids>,
}

/// `PreferredAllocationRequest`.
#[derive(Clone, PartialEq, Message)]
pub struct PreferenceRequest {
    #[prost(message, repeated, tag = "1")]
    pub containers: Vec<Choice>,
}

/// `ContainerPreferredAllocationRequest`.
#[derive(Clone, PartialEq, Message)]
pub struct Choice {
    #[prost(string, repeated, tag = "1")]
    pub available: Vec<String>,
    #[prost(string, repeated, tag = "2")]
    pub required: Vec<String>,
    #[prost(int32, tag = "3")]
    pub count: i32,
}

/// One [`Allocation`] for each container of the request.
#[derive(Clone, PartialEq, Message)]
pub struct AllocateResponse {
    #[prost(message, repeated, tag = "1")]
    pub containers: Vec<Allocation>,
}

/// `ContainerAllocateResponse`: what a container needs to use its devices.
#[derive(Clone, PartialEq, Message)]
pub struct Allocation {
    #[prost(btree_map = "string, string", tag = "1")]
    pub env: StringMap,
    #[prost(message, repeated, tag = "2")]
    pub mounts: Vec<Mount>,
    #[prost(message, repeated, tag = "3")]
    pub devices: Vec<DeviceSpec>,
    #[prost(btree_map = "string, string", tag = "4")]
    pub annotations: StringMap,
    #[prost(message, repeated, tag = "5")]
    pub cdi_devices: Vec<CdiDevice>,
}

/// A host path to mount.
#[derive(Clone, PartialEq, Message)]
pub struct Mount {
    #[prost(string, tag = "1")]
    pub container_path: String,
    #[prost(string, tag = "2")]
    pub host_path: String,
    #[prost(bool, tag = "3")]
    pub read_only: bool,
}

/// A device file, with cgroup permissions such as `rw`.
#[derive(Clone, PartialEq, Message)]
pub struct DeviceSpec {
    #[prost(string, tag = "1")]
    pub container_path: String,
    #[prost(string, tag = "2")]
    pub host_path: String,
    #[prost(string, tag = "3")]
    pub permissions: String,
}

/// A device of the Container Device Interface, such as `vendor.com/gpu=0`.
#[derive(Clone, PartialEq, Message)]
pub struct CdiDevice {
    #[prost(string, tag = "1")]
    pub name: String,
}
