//! The calls to one registered device plugin.

use std::io::{self, Error, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::Duration;

use prost::Message;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};

use skein_base::order::IntoMap as _;
use skein_kubelet::action::Observation;
use skein_kubelet::device_plugins::{DeviceIds, PluginEvent, PreferenceQuery};
use skein_object::validation::names;

use crate::grpc;

use super::wire::{
    AllocateResponse, Allocation, Choice, DeviceList, Ids, IdsByContainer, Options, PreferenceRequest, RegisterRequest,
};

const VERSION: &str = "v1beta1";
/// Time that a plugin gets to listen after it has asked to register, and the interval between the tries.
const DIAL_TIMEOUT: Duration = Duration::from_secs(10);
const DIAL_INTERVAL: Duration = Duration::from_millis(200);
/// Timeout of a call, which is upstream's for `PreStartContainer`.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);

/// A plugin that has answered on its socket.
#[derive(Clone)]
pub struct Plugin {
    pub resource: String,
    socket: PathBuf,
    options: Options,
}

impl Plugin {
    /// Validates a registration, and asks the plugin in `dir` for its options.
    pub async fn connect(dir: &Path, request: RegisterRequest) -> io::Result<Self> {
        validate(&request)?;
        let plugin =
            Self { resource: request.resource, socket: dir.join(request.endpoint), options: Options::default() };
        let deadline = Instant::now() + DIAL_TIMEOUT;
        let is_early = |error: &Error| matches!(error.kind(), ErrorKind::NotFound | ErrorKind::ConnectionRefused);
        loop {
            match plugin.call::<_, Options>("/v1beta1.DevicePlugin/GetDevicePluginOptions", ()).await {
                Err(error) if is_early(&error) && Instant::now() < deadline => sleep(DIAL_INTERVAL).await,
                options => return Ok(Self { options: options?, ..plugin }),
            }
        }
    }

    /// Reports each list of devices, and then that the plugin has disconnected.
    pub async fn watch(self, observations: mpsc::Sender<Observation>) {
        let report = |event| observations.send(Observation::DevicePlugin { resource: self.resource.clone(), event });
        let watching = async {
            let mut lists =
                grpc::stream::<_, DeviceList>(&self.socket, "/v1beta1.DevicePlugin/ListAndWatch", ()).await?;
            while let Some(list) = lists.receive().await? {
                let health = list.devices.into_iter().map(|device| (device.id, device.health == "Healthy")).into_map();
                report(PluginEvent::Listed { health, has_preferences: self.options.has_preferences }).await.ok();
            }
            io::Result::Ok(())
        };
        let error = watching.await.err().map(tracing::field::display);
        tracing::info!(resource = %self.resource, error, "a device plugin has disconnected");
        report(PluginEvent::Disconnected).await.ok();
    }

    /// Returns the devices that the plugin would choose.
    pub async fn preferred(&self, query: PreferenceQuery) -> io::Result<Vec<String>> {
        let (available, required) = (Vec::from_iter(query.available), Vec::from_iter(query.required));
        let containers = vec![Choice { available, required, count: query.count.try_into().unwrap_or(i32::MAX) }];
        let response: IdsByContainer =
            self.call("/v1beta1.DevicePlugin/GetPreferredAllocation", PreferenceRequest { containers }).await?;
        Ok(response.containers.into_iter().next().unwrap_or_default().ids)
    }

    /// Prepares devices for one start of a container. An earlier answer is never reused: it may name a CDI file that a
    /// reboot has deleted, or the former path of a USB device.
    pub async fn allocate(&self, ids: &DeviceIds) -> io::Result<Allocation> {
        let ids = Ids { ids: ids.iter().cloned().collect() };
        let response: AllocateResponse =
            self.call("/v1beta1.DevicePlugin/Allocate", IdsByContainer { containers: vec![ids.clone()] }).await?;
        let Some(allocation) = response.containers.into_iter().next() else {
            return Err(Error::other(format!("the device plugin for {} has allocated nothing", self.resource)));
        };
        if self.options.needs_pre_start {
            self.call::<_, ()>("/v1beta1.DevicePlugin/PreStartContainer", ids).await?;
        }
        Ok(allocation)
    }

    async fn call<Q: Message + 'static, A: Message + Default + 'static>(
        &self,
        method: &'static str,
        message: Q,
    ) -> io::Result<A> {
        let result = timeout(CALL_TIMEOUT, grpc::call(&self.socket, method, message)).await;
        result.unwrap_or_else(|elapsed| Err(elapsed.into())).map_err(|error| {
            let name = method.rsplit('/').next().unwrap_or(method);
            Error::new(
                error.kind(),
                format!("failed to call {name} of the device plugin for {}: {error}", self.resource),
            )
        })
    }
}

fn validate(RegisterRequest { version, endpoint, resource }: &RegisterRequest) -> io::Result<()> {
    let why = if version != VERSION {
        format!("requested API version {version:?} is not supported by kubelet. Supported version is {VERSION:?}")
    } else if !names::is_extended_resource(resource) {
        format!("the ResourceName {resource:?} is invalid")
    } else if Path::new(endpoint).file_name().is_none_or(|name| name != endpoint.as_str()) {
        format!("the endpoint {endpoint:?} of {resource} is not the name of a socket beside kubelet.sock")
    } else {
        return Ok(());
    };
    Err(Error::other(why))
}
