//! The first half of `up`: reads the cluster, converts the project for it and checks the result. Nothing is written.

use std::path::PathBuf;

use anyhow::{bail, ensure};
use futures_util::future::try_join_all;
use serde_json::Value;

use skein_app::levels::{self, Gated};
use skein_client::Client;
use skein_compose::convert::{self, Conversion, Target};
use skein_object::keys;
use skein_object::typed::{Metadata, Pod};
use skein_topology::settings::Setting;
use skein_update_policy::images::identity;
use skein_update_policy::rollback::images;

use super::edits::follow::Commit;
use super::namespace::{Namespace, list_everywhere};
use super::selection::Selection;
use super::target::{self, Survey};
use super::{lifecycle, networks, objects, plan, pull, pushed, report, source, updates, values, writers};

/// The annotation of a route that asks for a certificate.
const CERT_RESOLVER: &str = "traefik.ingress.kubernetes.io/router.tls.certresolver";

/// The choices of one `up`.
#[derive(Default)]
pub struct Flags {
    /// The services that are named.
    pub services: Vec<String>,
    /// Whether the project is being taken over from Docker.
    pub adopt: bool,
    /// The pull policy that overrules the files.
    pub pull: Option<String>,
    /// Whether the named services get new pods in any case.
    pub force_recreate: bool,
    /// Whether their dependencies do.
    pub always_recreate_deps: bool,
    /// Whether all pods stay.
    pub no_recreate: bool,
    /// Whether services that the files lack are removed.
    pub remove_orphans: bool,
    /// The replica counts that overrule the files.
    pub scale: Vec<(String, u32)>,
    /// The seconds that pods get to stop.
    pub timeout: Option<u32>,
    /// The files that are sent even if the app has changed them.
    pub overwrite: Vec<PathBuf>,
    /// The namespaces of projects that are taken down first, so that their ports count as free.
    pub replaced: Vec<String>,
    /// Whether a git source deploys the project for the first time.
    pub is_takeover: bool,
    /// Whether the files have values that were encrypted.
    pub has_decrypted_values: bool,
    /// The commit that a git source deploys.
    pub commit: Option<Commit>,
}

/// One run of `up`.
pub struct Run<'a> {
    pub(super) flags: Flags,
    /// The project's model as the files gave it.
    pub(super) loaded: Value,
    /// The cluster's feature level.
    pub(super) level: u32,
    /// The project's namespace.
    pub namespace: Namespace<'a>,
    /// The project and the services to start.
    pub selection: Selection,
    /// The cluster before the run.
    pub survey: Survey,
    /// The facts for the conversion.
    pub target: Target,
}

impl<'a> Run<'a> {
    /// Reads the cluster. The files count as being on no node until [`Target::local_node`] is set.
    pub async fn start(client: &'a Client, mut selection: Selection, flags: Flags) -> anyhow::Result<Self> {
        let namespace = Namespace::new(client, &selection.project.name);
        let mut survey = Survey::read(&namespace).await?;
        if let Some(leaving) = survey.namespace.as_ref().filter(|object| objects::is_deleting(object)) {
            lifecycle::await_deletion(&namespace, leaving).await?;
            survey = Survey::read(&namespace).await?;
        }
        let loaded = selection.project.model.clone();
        selection.drop_absent_dependencies(&survey.snapshot);
        if let Some(policy @ ("missing" | "never")) = flags.pull.as_deref() {
            for service in &selection.services {
                selection.project.model["services"][service]["pull_policy"] = policy.into();
            }
        }
        let mut target = Target { must_pin: true, ..survey.target(&selection.project, None) };
        target.others = target::others(client, &selection.project).await?;
        let level = values::feature_level(client).await?;
        target.secrecy = values::secrecy_at(level);
        target.ipv6 = super::ipv6::recall(&namespace, &survey, &selection.project).await?;
        target.scale.extend(flags.scale.iter().cloned());
        pull::mark_outdated(&survey, &mut target);
        Ok(Self { flags, loaded, level, namespace, selection, survey, target })
    }

    /// Converts the project, and reports its warnings. Returns the host paths to record too.
    pub(super) fn review(&self) -> anyhow::Result<(Conversion, Value)> {
        let conversion = self.selection.convert(&self.target)?;
        report::warnings(&conversion.warnings);
        self.note_issuer(&conversion);
        writers::check_current(&conversion, &self.survey.contents)?;
        let host_paths = self.target.remember(&self.selection.project, &conversion);
        Ok((conversion, host_paths))
    }

    /// Fails if the cluster cannot give the project its networks, its ports or its behaviour.
    pub(super) async fn check(&self, conversion: &Conversion) -> anyhow::Result<()> {
        self.check_level(conversion)?;
        networks::check_tenant(&self.namespace, &self.survey, &self.selection.project, conversion).await?;
        tokio::try_join!(self.check_ports(conversion), self.check_version(conversion))?;
        Ok(())
    }

    /// Fails if the files turn on what an older node would mishandle, and warns of a key that it would only ignore.
    fn check_level(&self, conversion: &Conversion) -> anyhow::Result<()> {
        for workload in conversion.objects.iter().filter(|it| objects::is_workload(it)) {
            let present = self.survey.snapshot.workloads.iter().find(|it| objects::is_same(it, workload));
            if let Some(gated) = Gated::added(self.level, workload, present.unwrap_or(&Value::Null)) {
                bail!("service {:?}: {}", objects::name(workload), gated.key_refusal());
            }
        }
        let model = self.selection.project.view();
        let default = model.settings().restart_unhealthy();
        let mut restarting = Vec::from_iter(self.selection.services.iter().map(String::as_str));
        restarting.retain(|name| model.service(name).settings().restart_unhealthy().or(default) == Some(true));
        if let Some(warning) = levels::restart_warning(self.level, &restarting) {
            report::warn(&warning);
        }
        Ok(())
    }

    /// Fails if another project, or anything else in the cluster, has a port that a selected service publishes.
    async fn check_ports(&self, conversion: &Conversion) -> anyhow::Result<()> {
        let mut project = self.selection.project.clone();
        for service in conversion.services.keys().filter(|service| !self.selection.services.contains(service)) {
            project.model["services"][service]["ports"] = Value::Array(Vec::new());
        }
        let mut existing = Vec::new();
        if project.view().services().iter().any(|(_, service)| !service.ports().is_empty()) {
            let kinds = [objects::SERVICE, objects::POD, objects::NAMESPACE];
            existing.extend(list_everywhere(self.namespace.client, &kinds).await?.into_iter().flatten().flatten());
        }
        existing.retain(|it| !self.flags.replaced.iter().any(|name| name == Metadata::of_object(it).namespace()));
        convert::check_ports(&project, &self.target, &existing).map_err(|error| source::failure(&error))
    }

    /// Says who signs the certificates of the project's routes, if no public CA does.
    fn note_issuer(&self, conversion: &Conversion) {
        let is_unset = |setting| self.survey.setting(setting) == Some("");
        let mut routes = conversion.objects.iter().filter(|it| objects::kind(it) == objects::INGRESS.1);
        if is_unset(Setting::Acme)
            && is_unset(Setting::DefaultCertificate)
            && routes.any(|it| it.pointer("/spec/tls").is_some() || objects::annotation(it, CERT_RESOLVER).is_some())
        {
            report::note(
                "the cluster's own CA signs for HTTPS, and `agent compose ca` prints it for your devices. For \
                 public names, run `agent settings set acme letsencrypt`",
            );
        }
    }

    /// Fails if the cluster would ignore a part of the objects.
    async fn check_version(&self, conversion: &Conversion) -> anyhow::Result<()> {
        let Some(workload) = conversion.objects.iter().find(|it| objects::is_workload(it)) else { return Ok(()) };
        if !plan::knows_container_options(&self.namespace, workload).await? {
            let server = &self.namespace.client.server;
            let is_skein = updates::is_skein(self.namespace.client).await?;
            ensure!(!is_skein, "{server} does not support this command: it needs a newer Skein");
            report::warn(&format!("{server} is not Skein: start order, user names and some host names do not apply"));
        }
        Ok(())
    }

    /// Leaves the values of variables in the workloads that have no other reason to restart, and names those.
    pub async fn keep_unchanged(&mut self) -> anyhow::Result<()> {
        let is_selected = |workload: &Value| objects::runs_any(workload, &self.selection.services);
        let mut workloads: Vec<_> = self.survey.snapshot.workloads.iter().collect();
        workloads.retain(|workload| !(is_selected(workload) && self.is_forced(workload)));
        let snapshot = &self.survey.snapshot;
        // Any other earlier form of a workload may have its values written out.
        if self.flags.has_decrypted_values {
            return values::keep_unsupervised(&self.namespace, &self.selection, snapshot, &workloads, &mut self.target)
                .await;
        }
        values::keep_unchanged(&self.namespace, &self.selection, snapshot, &workloads, &mut self.target).await?;
        let Target { kept_secrecy, secrecy, .. } = &self.target;
        workloads
            .retain(|it| is_selected(it) && kept_secrecy.get(objects::name(it)).is_some_and(|kept| kept < secrecy));
        if !workloads.is_empty() {
            let titles: Vec<_> = workloads.into_iter().map(objects::title).collect();
            report::note(&format!(
                "the variables of {} move into a Secret with the next change, or with --force-recreate",
                titles.join(", ")
            ));
        }
        Ok(())
    }

    /// Whether a flag asks for new pods of a selected workload.
    pub(super) fn is_forced(&self, workload: &Value) -> bool {
        let is_named = self.flags.services.is_empty() || objects::runs_any(workload, &self.flags.services);
        if is_named { self.flags.force_recreate } else { self.flags.always_recreate_deps }
    }

    /// Records the IDs of images from `agent image push`, so that a new push replaces their pods. A service that
    /// already runs the pushed image without a recorded ID, as after an adoption, is left as it is.
    pub async fn follow_pushed_images(&mut self, conversion: &Conversion) -> anyhow::Result<()> {
        let selected = conversion.services.iter().filter(|(service, _)| self.selection.services.contains(service));
        let found =
            try_join_all(selected.clone().map(|(_, it)| pushed::find(self.namespace.client, &it.image))).await?;
        for ((service, _), pushed) in selected.zip(found) {
            let Some(id) = pushed.id() else { continue };
            let runs_it = self.survey.snapshot.containers_of(std::slice::from_ref(service)).first().is_some_and(|it| {
                let is_run = |id| identity::is_named(Pod::of(it.pod), it.status.image_id(), id);
                // A pod that its data holds has not gone by the name, however late it was created.
                let pin = objects::annotation(it.pod, keys::RAN_IMAGES);
                let is_held = pin.and_then(|pin| images::ran(pin, it.spec.name())).is_some_and(|ran| ran.is_routine);
                id.split(',').any(is_run) || pushed.precedes(it.pod) && !is_held
            });
            if !self.flags.adopt && (!runs_it || self.target.image_ids.contains_key(service)) {
                self.target.image_ids.insert(service.clone(), id);
            }
        }
        Ok(())
    }
}
