//! A host device and its text form, `RESOURCE=PATH`.

use std::fmt;
use std::str::FromStr;

use skein_object::validation::names;

/// One unit of an extended resource, written `example.com/zigbee=/dev/ttyUSB0`. Listing it twice lets two containers
/// use it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Device {
    /// The resource name that pods request.
    pub resource: String,
    /// The parts passed to the container, written joined by `+`.
    pub parts: Vec<DevicePart>,
}

/// One part of a [`Device`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DevicePart {
    /// A device file, or a directory of device files.
    Path(String),
    /// A GPU, written `gpu:ID`. Equivalent to Docker's `--gpus device=ID`.
    Gpu(String),
}

impl FromStr for Device {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (resource, parts) = text.trim().split_once('=').ok_or("expected RESOURCE=PATH")?;
        if !resource.contains('/') || resource.contains("kubernetes.io/") || !names::qualified_name(resource).is_empty()
        {
            return Err("expected a resource name such as example.com/zigbee");
        }
        let part = |part: &str| match part.strip_prefix("gpu:") {
            _ if part.contains(',') => Err("separate the parts of a device with +, not with a comma"),
            Some(id) if !id.is_empty() => Ok(DevicePart::Gpu(id.into())),
            _ if part.starts_with("/dev/") => Ok(DevicePart::Path(part.into())),
            _ => Err("expected a path under /dev, or gpu:ID"),
        };
        Ok(Self { resource: resource.into(), parts: parts.split('+').map(part).collect::<Result<_, _>>()? })
    }
}

impl fmt::Display for Device {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts = self.parts.iter().map(|part| match part {
            DevicePart::Path(path) => path.clone(),
            DevicePart::Gpu(id) => format!("gpu:{id}"),
        });
        write!(f, "{}={}", self.resource, parts.collect::<Vec<_>>().join("+"))
    }
}
