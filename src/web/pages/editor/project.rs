//! The stored state of a project, and the guards around a job that changes it.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use hyper::StatusCode;
use sha2::{Digest as _, Sha256};

use skein_api::Access;
use skein_app::{App, Source};
use skein_base::ids::Uid;
use skein_compose::convert::names;
use skein_compose::remembered::{self, Origin, Remembered};
use skein_deploy_sandbox::Proposal;
use skein_git_policy::job::{self, Job, Plan, Tree};
use skein_git_policy::{stored, summary};
use skein_object::Key;
use skein_object::kinds::{DEPLOYMENT, POD, SECRET};
use skein_object::text::{operand, shorten};
use skein_object::typed::Data;

use crate::backend::{Backend, Failure, lock};
use crate::viewer::Viewer;

/// The key of the digests of plans. After a restart of the agent, a plan has to be reviewed again.
static KEY: LazyLock<[u8; 32]> = LazyLock::new(rand::random);

/// A project, which need not exist.
#[derive(Default, PartialEq, Eq)]
pub struct Project {
    pub name: String,
    pub namespace: String,
    /// The path and the text of each stored file.
    pub files: Vec<(String, String)>,
    /// The stored variables. Their values must not reach the browser.
    pub variables: BTreeMap<String, String>,
    /// The variables that it was deployed with, and whose values were not stored.
    pub unknown_variables: Vec<String>,
    /// A digest of what is stored.
    pub version: String,
    /// The reason why the editor would not deploy the same app, as a clause.
    pub obstacle: Option<String>,
    /// Whether one more `up` would remove that obstacle.
    pub needs_up: bool,
    /// All that is stored, if it includes the folder of an `up`.
    pub recorded: Option<Remembered>,
    pub has_workloads: bool,
    /// The names of its claims.
    pub claims: Vec<String>,
    /// The source that deploys it.
    source: Option<String>,
}

/// The exclusive right on this node to run a job in a namespace.
pub struct Turn<'a>(&'a Backend, &'a str);

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        lock(&self.0.edited).remove(self.1);
    }
}

/// Returns whether an app is a project whose files the user may read and deploy.
pub fn may_change(viewer: &Viewer, app: &App) -> bool {
    app.source == Source::Compose
        && viewer.may("get", &SECRET, "", &app.namespace, remembered::NAME)
        && viewer.may("patch", &DEPLOYMENT, "", &app.namespace, "")
}

impl Project {
    /// Reads the project that `app` is.
    ///
    /// # Errors
    /// As [`Self::read`], and 409 if it is none.
    pub fn of(viewer: &Viewer, app: &App) -> Result<Self, Failure> {
        if app.source != Source::Compose || names::namespace(&app.name) != app.namespace {
            return Err(Failure::new(StatusCode::CONFLICT, format!("{} is not a Compose project.", app.name)));
        }
        Self::read(viewer, &app.name)
    }

    /// Reads the latest state.
    ///
    /// # Errors
    /// 400 for an invalid name, 403 unless the user may read the stored files and the workloads.
    pub fn read(viewer: &Viewer, name: &str) -> Result<Self, Failure> {
        validate(name)?;
        let app = App { name: name.into(), namespace: names::namespace(name), source: Source::Compose };
        let key = Key::new(&SECRET, app.namespace.as_str(), remembered::NAME);
        viewer.authorize(&Access::of_key("get", &key))?;
        viewer.authorize(&Access::to("list", &DEPLOYMENT, &app.namespace, ""))?;
        viewer.authorize(&Access::to("list", &POD, &app.namespace, ""))?;
        let view = viewer.backend().handle.snapshot();
        let (uid, secret) = view.get(&key).map(|it| (it.uid.to_string(), it.value())).unwrap_or_default();
        let contents = String::from_iter(Data::of(&secret).data().iter().map(|it| it.1));
        let mut project = viewer.with_scope(|scope| Self {
            name: name.into(),
            namespace: app.namespace.clone(),
            version: Uid::derived(&[uid.as_bytes(), contents.as_bytes()]).to_string(),
            obstacle: Some("the cluster does not have its files".into()),
            needs_up: true,
            has_workloads: !app.workloads(scope).is_empty(),
            claims: app.claims(scope).iter().map(|it| it.key.name.clone()).collect(),
            source: summary::of_app(&view, &app).pop().map(|it| it.name),
            ..Self::default()
        });
        let Some(last) = remembered::read(&secret) else { return Ok(project) };
        // A restored copy has the record of its original, whose folder it must not touch.
        if last.folder.as_ref().is_some_and(|it| it.project == name) {
            let files = last.files.clone();
            return Ok(Self { files, variables: last.values(), obstacle: None, recorded: Some(last), ..project });
        }
        project.needs_up = !last.is_unrecordable;
        (project.files, project.obstacle) = (last.files, last.obstacle);
        match last.origin {
            Origin::Browser => project.variables = last.variables,
            // A later build may run a source that this one cannot read.
            Origin::Source(it)
                if view.get(&stored::source_key(&it)).is_some() && stored::source(&view, &it).is_none() =>
            {
                project.source = Some(it);
            }
            Origin::Source(_) | Origin::Cli => project.unknown_variables = last.variables.into_keys().collect(),
        }
        Ok(project)
    }

    /// Says why the project is read-only, if it comes from git.
    pub fn git_refusal(&self) -> Option<String> {
        let (name, source) = (&self.name, operand(self.source.as_ref()?));
        Some(format!(
            "{name} comes from git, and is read-only here. Push a commit, or run `agent sync remove {source}`."
        ))
    }

    /// Says why the project is read-only and what helps, if the editor would not deploy the same app.
    pub fn refusal(&self) -> Option<String> {
        let remedy = if self.needs_up {
            "Run `agent compose up` in its folder once more, which remembers what the editor needs"
        } else {
            "Change it with `agent compose up`"
        };
        Some(format!("{} cannot be edited here: {}. {remedy}.", self.name, self.obstacle.as_ref()?))
    }

    /// Reserves the project for one job.
    ///
    /// # Errors
    /// 409 if it comes from git, 429 if it is busy.
    pub fn take_turn<'a>(&'a self, viewer: &'a Viewer) -> Result<Turn<'a>, Failure> {
        if let Some(reason) = self.git_refusal() {
            return Err(Failure::new(StatusCode::CONFLICT, reason));
        }
        if !lock(&viewer.backend().edited).insert(self.namespace.clone()) {
            return Err(Failure::new(
                StatusCode::TOO_MANY_REQUESTS,
                "Another change is under way. Try again in a moment.",
            ));
        }
        Ok(Turn(viewer.backend(), &self.namespace))
    }

    /// Returns the job that deploys the project.
    pub fn job(&self) -> Job {
        // The names of Secrets derive from the salt, so each namespace has its own.
        let salt = Sha256::new().chain_update(KEY.as_slice()).chain_update(self.namespace.as_bytes()).finalize().into();
        Job { name: self.name.clone(), salt, wants_diff: true, ..Job::default() }
    }

    /// Returns the digest by which the user accepts `plan` and `remarks` for this `input` and these stored files.
    pub fn token(&self, plan: &Plan, remarks: &[String], input: &[u8]) -> String {
        let plan = serde_json::to_vec(plan).expect("a plan is plain data");
        Uid::derived(&[KEY.as_slice(), self.version.as_bytes(), &plan, remarks.concat().as_bytes(), input]).to_string()
    }

    /// Returns the version with which a deploy that has failed halfway may be repeated, although the app now exists.
    pub fn resumption(&self) -> String {
        Uid::derived(&[KEY.as_slice(), self.version.as_bytes(), self.name.as_bytes()]).to_string()
    }

    /// Reads the project again, since planning takes a while.
    ///
    /// # Errors
    /// 409 if it has changed.
    pub fn check_unchanged(&self, viewer: &Viewer) -> Result<(), Failure> {
        if Self::read(viewer, &self.name)? == *self {
            return Ok(());
        }
        Err(Failure::new(
            StatusCode::CONFLICT,
            format!("Nothing was done, because {} has just changed. Try again.", self.name),
        ))
    }
}

/// Runs a job as the user, up to its plan.
///
/// # Errors
/// The job's.
pub async fn plan(viewer: &Viewer, job: Job, tree: Tree) -> Result<Proposal, job::Error> {
    let (api, caller) = (Arc::clone(&viewer.backend().api), viewer.caller().clone());
    let access = skein_deploy_sandbox::Access { api, caller, may_write: Arc::new(|| true) };
    Box::pin(skein_deploy_sandbox::plan(access, &job, Arc::new(tree)))
        .await?
        .ok_or_else(|| job::Error::refused("there is nothing to do"))
}

fn validate(name: &str) -> Result<(), Failure> {
    let is_plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    let max = names::MAX_LABEL_BYTES;
    if name.len() <= max && name.starts_with(is_plain) && name.chars().all(|c| is_plain(c) || "-_".contains(c)) {
        return Ok(());
    }
    Err(Failure::bad_request(format!(
        "The name {:?} must have up to {max} lower-case letters, digits, `-` and `_`, and start with a letter or a digit.",
        shorten(name, max)
    )))
}
