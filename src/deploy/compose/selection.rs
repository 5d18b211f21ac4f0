//! Narrows a conversion to the services that a command names.
//!
//! The whole project is converted, since a service's objects depend on the others: on who waits for it, and on who
//! shares its volumes. So `up web` gives `web` the same objects as `up` does.

use serde_json::Value;

use skein_compose::convert::{self, Conversion, Target};
use skein_compose::load::Options;
use skein_compose::{Files, Project};

use super::objects;
use super::snapshot::Snapshot;
use super::source::{self, Disk};

/// A project, and some of its services.
pub struct Selection {
    /// The project with all enabled services and the named ones.
    pub project: Project,
    /// The services to act on.
    pub services: Vec<String>,
}

impl Selection {
    /// Loads a project and selects the `named` services, with their dependencies unless `no_deps`, or else all.
    ///
    /// # Errors
    /// Fails if the files are missing or invalid.
    pub fn load(options: &Options, named: &[String], no_deps: bool) -> anyhow::Result<Self> {
        let narrow = source::load(options, named, no_deps)?;
        let services = source::service_names(&narrow);
        let widen = || {
            let enabled = source::service_names(&source::load(options, &[], false).ok()?);
            source::load(options, &[enabled, services.clone()].concat(), false).ok()
        };
        // A fault in another service does not concern the named ones.
        let project = if named.is_empty() { None } else { widen() }.unwrap_or(narrow);
        Ok(Self { project, services })
    }

    /// Drops the selected services' dependencies on those that are neither selected nor running.
    pub fn drop_absent_dependencies(&mut self, snapshot: &Snapshot) {
        let active = snapshot.workloads.iter().filter(|workload| !objects::is_stopped(workload));
        let present: Vec<_> = active.flat_map(objects::members).map(|member| member.1).collect();
        for service in &self.services {
            if let Some(Value::Object(entries)) = self.project.model["services"][service].get_mut("depends_on") {
                entries.retain(|name, _| self.services.contains(name) || present.contains(name));
            }
        }
    }

    /// Converts the whole project.
    ///
    /// # Errors
    /// Fails if the project cannot run on the target.
    pub fn convert_all(&self, target: &Target) -> anyhow::Result<Conversion> {
        let files: &dyn Files = match &target.replay {
            Some(replay) => &replay.files,
            None => &Disk,
        };
        let conversion = convert::convert(&self.project, target, files).map_err(|error| source::failure(&error))?;
        crate::speech::learn(&conversion.objects);
        Ok(conversion)
    }

    /// Converts the project, and keeps the objects that the selected services need.
    ///
    /// # Errors
    /// Fails if the project cannot run on the target.
    pub fn convert(&self, target: &Target) -> anyhow::Result<Conversion> {
        let mut conversion = self.convert_all(target)?;
        let workloads = conversion.objects.iter().filter(|object| objects::is_workload(object)).cloned();
        let (selected, others): (Vec<_>, Vec<_>) = workloads.partition(|it| objects::runs_any(it, &self.services));
        if others.is_empty() {
            return Ok(conversion);
        }
        let is_for = |object: &Value, workloads: &[Value]| {
            let uses = |workload: &Value| objects::is_mountable(object) && objects::uses(workload, object);
            workloads.iter().any(|workload| objects::belongs_to(object, workload) || uses(workload))
        };
        conversion.objects.retain(|object| is_for(object, &selected) || !is_for(object, &others));
        let Conversion { objects: kept, claims, imports, .. } = &mut conversion;
        let has_claim =
            |name: &str| kept.iter().any(|it| objects::kind(it) == objects::CLAIM.1 && objects::name(it) == name);
        claims.retain(|claim| has_claim(&claim.name));
        imports.retain(|import| has_claim(&import.claim));
        Ok(conversion)
    }
}
