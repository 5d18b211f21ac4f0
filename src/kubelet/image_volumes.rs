//! The `VOLUME`s of an image, in a container that has the option `imageVolumes`.
//!
//! The container asks the leader for claims. If it can have none, the volumes are directories that last as long as the
//! pod.

use k8s_openapi::api::core::v1::Pod;
use sha2::{Digest, Sha256};

use skein_object::NoteType::Warning;
use skein_object::container_options::image_volumes::{self, MAX_PATHS, OPTION, WAITING};

use super::action::{ContainerSpec, MountSpec, VolumeSource, VolumeSpec};
use super::pod::{Context, Worker};
use super::slot::{ContainerSlot, Role};

/// The pod's volume for the directories. No volume in a manifest can have this name.
const VOLUME: &str = "image.volumes";

impl ContainerSlot {
    /// Returns whether the volumes of the container's image are kept in claims.
    pub fn gets_claims(&self, pod: &Pod) -> bool {
        let mut owners = pod.metadata.owner_references.iter().flatten();
        self.role == Role::Main
            && self.options.get(OPTION)["claim"].is_string()
            && owners.any(|owner| owner.controller == Some(true) && image_volumes::is_replacing(&owner.kind))
    }

    /// Asks for the claims that the container lacks, through its status. Returns whether it lacks any.
    pub fn ask_for_claims(&mut self, pod: &Pod) -> bool {
        let paths = self.unmounted();
        self.start_error = Some(match paths.len() {
            _ if paths.is_empty() || !self.gets_claims(pod) => return false,
            ..=MAX_PATHS => (WAITING, image_volumes::request(&paths)),
            _ => ("CreateContainerConfigError", format!("the image has more than {MAX_PATHS} volumes without a mount")),
        });
        true
    }

    fn unmounted(&self) -> Vec<&str> {
        let mounted: Vec<_> = self.container.volume_mounts.iter().flatten().map(|it| it.mount_path.as_str()).collect();
        let paths = self.image_volumes.iter().map(String::as_str).filter(|_| self.options.get(OPTION).is_object());
        paths.filter(|path| image_volumes::is_unmounted(path, &mounted, &self.options)).collect()
    }
}

impl Worker {
    /// Returns the volume for the containers that get no claims, if there are any.
    pub fn unclaimed_volume(&self, pod: &Pod) -> Option<VolumeSpec> {
        let is_needed = self.slots.iter().any(|slot| slot.options.get(OPTION).is_object() && !slot.gets_claims(pod));
        let source = VolumeSource::Empty { memory: false, limit: None };
        is_needed.then(|| VolumeSpec { name: VOLUME.into(), source, group: None })
    }

    /// Mounts a directory of the pod at each of the image's volumes that has no mount.
    pub fn mount_unclaimed(&self, cx: &mut Context<'_>, slot: &ContainerSlot, spec: &mut ContainerSpec) {
        for path in slot.unmounted() {
            let sub_path = format!("{}-{}", slot.name(), hex::encode(&Sha256::digest(path)[..8]));
            spec.mounts.push(MountSpec { volume: VOLUME.into(), path: path.into(), sub_path, read_only: false });
            spec.options.seed(path);
            if slot.run.is_none() {
                let message = format!("The data in the image's volume {path} lasts only as long as this pod");
                self.note_on(cx, slot.name(), Warning, "ImageVolumeNotKept", message);
            }
        }
    }
}
