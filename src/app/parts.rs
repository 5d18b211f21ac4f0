//! An app's services and volumes, parsed once for all questions about it.

use std::sync::Arc;

use serde_json::Value;

use crate::loss::Loss;
use crate::place::Place;
use crate::project::{HOST_PATHS, RECORD, Remembered};
use crate::replica_volumes::{self, Fate};
use crate::template::template_pointer;
use skein_object::typed::{self, Data, Entries, FromJson as _, Metadata, Pod, Workload};
use skein_object::{Key, keys, kinds};
use skein_state::storage::{Claim, VolumeBinding, VolumeKind};
use skein_state::store::Entry;
use skein_update_policy::views::is_written;

use super::App;
use super::names::{service_name_of, volume_name_of};
use crate::{Scope, pods_of};

/// An app with its services and volumes.
pub struct Parts<'a> {
    /// The app.
    pub app: &'a App,
    /// Its workloads.
    pub services: Vec<Service<'a>>,
    /// Its claims.
    pub volumes: Vec<Volume>,
    /// The host paths that a Compose project remembers, also while it is down.
    remembered: Value,
}

/// One of [`App::workloads`].
pub struct Service<'a> {
    /// The user's name for it.
    pub name: String,
    /// The workload.
    pub entry: &'a Arc<Entry>,
    /// Its content.
    pub object: Value,
    /// The pods that run or are going to.
    pub pods: Vec<&'a Arc<Entry>>,
}

/// One of [`App::claims`].
pub struct Volume {
    /// The user's name for it.
    pub name: String,
    /// The claim.
    pub claim: Claim,
    /// The binding, if it has a local volume.
    pub local: Option<VolumeBinding>,
}

impl<'a> Parts<'a> {
    /// Reads the parts of `app` that the user may list.
    pub fn of(scope: &Scope<'a>, app: &'a App) -> Self {
        let volume = |entry: &Arc<Entry>| {
            let claim = Claim::by_uid(scope.snapshot, entry.uid)?;
            let local = VolumeBinding::of_claim(scope.snapshot, entry.uid).filter(|it| it.kind == VolumeKind::Local);
            Some(Volume { name: volume_name_of(Metadata::of_object(&claim.object)), claim, local })
        };
        let volumes = app.claims(scope).into_iter().filter_map(volume).collect();
        Self { services: Service::all(scope, app), volumes, ..Self::paths_only(scope, app) }
    }

    /// Reads only what [`Self::name_of`] needs, and no service or volume.
    pub fn paths_only(scope: &Scope<'a>, app: &'a App) -> Self {
        let record = scope.get(&Key::new(&kinds::CONFIG_MAP, app.namespace.as_str(), RECORD)).found();
        let record = record.filter(|it| app.owns(it)).map(|it| it.value()).unwrap_or_default();
        let remembered = Data::of(&record).data().get(HOST_PATHS).and_then(|it| serde_json::from_str(it).ok());
        Self { app, services: Vec::new(), volumes: Vec::new(), remembered: remembered.unwrap_or_default() }
    }

    /// Lists the remembered host paths, each as it is on its node and as the Compose file has it.
    pub fn remembered_paths(&self) -> impl Iterator<Item = (&str, &str)> {
        let services = Entries::<Remembered<'_>>::from_json(&self.remembered).iter();
        services.flat_map(|(_, it)| it.mounts().iter()).filter_map(|(_, it)| Some((it.path()?, it.written())))
    }

    /// Lists the remembered host paths, each with its node.
    pub fn remembered_places(&self) -> impl Iterator<Item = (&str, &str)> {
        let services = Entries::<Remembered<'_>>::from_json(&self.remembered).iter();
        services.flat_map(|(_, it)| it.mounts().iter().filter_map(move |(_, mount)| Some((mount.path()?, it.node()))))
    }

    /// Names a place as the user wrote it.
    pub fn name_of(&self, place: &Place) -> String {
        let known =
            self.remembered_paths().find(|(path, written)| place.host_path() == Some(*path) && !written.is_empty());
        known.map_or_else(|| place.to_string(), |(_, written)| written.to_owned())
    }
}

impl<'a> Service<'a> {
    /// Lists the services of `app`.
    pub fn all(scope: &Scope<'a>, app: &App) -> Vec<Self> {
        let service = |entry: &'a Arc<Entry>| {
            let (object, mut pods) = (entry.value(), pods_of(scope, entry));
            pods.retain(|pod| !pod.terminating && !pod.is_finished());
            Self { name: service_name_of(Metadata::of_object(&object)), entry, object, pods }
        };
        app.workloads(scope).into_iter().map(service).collect()
    }

    /// Returns the view of the workload.
    pub fn workload(&self) -> Workload<'_> {
        Workload::of(&self.object)
    }

    /// Lists the anonymous volumes that are lost when its present replicas meet their `fate`.
    pub fn replica_losses(&self, fate: Fate) -> Vec<Loss> {
        let has_started = self.pods.iter().any(|pod| pod.node.is_some());
        if has_started { replica_volumes::losses(self.workload(), fate) } else { Vec::new() }
    }

    /// Returns its pod template, or the pod that it is.
    pub fn template(&self) -> Pod<'_> {
        let pointed = template_pointer(&self.entry.key).and_then(|pointer| self.object.pointer(pointer));
        pointed.map_or_else(|| self.workload().spec().template(), Pod::of)
    }

    /// Returns whether it is meant to end.
    pub fn is_task(&self) -> bool {
        matches!(self.template().spec().restart_policy(), "Never" | "OnFailure")
    }

    /// Returns whether it has run to its end.
    pub fn is_finished(&self) -> bool {
        self.entry.is_finished() || self.workload().is_finished()
    }

    /// Returns whether it is meant to have no pods now.
    pub fn is_stopped(&self) -> bool {
        let spec = self.workload().spec();
        spec.replicas() == Some(0)
            || spec.suspend()
            || self.template().spec().node_selector().contains(keys::COMPOSE_STOPPED)
    }

    /// Returns whether its template or one of its pods mounts the claim with this name.
    pub fn mounts(&self, claim: &str) -> bool {
        self.template().spec().claims().any(|it| it.claim_name() == claim)
            || self.pods.iter().any(|pod| pod.ties.iter().any(|it| it == claim))
    }

    /// Lists the host paths and shares that it mounts without a claim, each with whether it may write there.
    pub fn places(&self) -> impl Iterator<Item = (Place, bool)> {
        let spec = self.template().spec();
        spec.volumes().filter_map(move |volume| Some((Place::of_pod_volume(volume)?, is_written(spec, volume))))
    }
}

impl Volume {
    /// Returns the PersistentVolume, whatever the user's rights.
    pub fn persistent<'a>(&self, scope: &Scope<'a>) -> Option<&'a Arc<Entry>> {
        scope.snapshot.get(&Key::cluster(&kinds::PERSISTENT_VOLUME, self.claim.volume_name()?))
    }

    /// Returns whether it is a directory of one node that Skein does not manage.
    pub fn is_host_path(&self, scope: &Scope<'_>) -> bool {
        let volume = self.persistent(scope).filter(|_| self.local.is_none());
        volume.is_some_and(|it| matches!(Place::of_volume(typed::Volume::of(&it.value())), Some(Place::Host { .. })))
    }
}
