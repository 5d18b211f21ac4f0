//! Finds and opens a backup repository: that of a schedule, or one that flags describe.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail, ensure};
use serde_json::Value;

use skein_agent::admin::join_token;
use skein_backup::{Repository, S3Target, Target};
use skein_insight::text::items;
use skein_kubelet::persistent::NfsShare;
use skein_recovery::backups::{self, Access, LABEL, Location, set_setting, setting};
use skein_volumes::TempMount;

use super::client::{self, Client};
use super::{kubeconfig, progress};

/// The API path of the schedules' Secrets.
pub const SECRETS: &str = "/api/v1/namespaces/kube-system/secrets";

/// The arguments that choose a repository.
#[derive(clap::Args)]
pub struct RepositoryArgs {
    /// The schedule whose repository to use [default: the only one]
    #[arg(long, value_name = "NAME", conflicts_with_all = ["repo", "password_file", "ca_file"])]
    pub schedule: Option<String>,
    /// Use this repository, which needs no cluster: DIR, `nfs://SERVER/PATH` or `s3:https://HOST/BUCKET/PREFIX`
    #[arg(long, value_name = "LOCATION")]
    pub repo: Option<String>,
    #[command(flatten)]
    credentials: CredentialArgs,
}

/// The arguments that locate a repository's credentials, which are never arguments themselves.
#[derive(clap::Args)]
pub struct CredentialArgs {
    /// The file with the repository's password [default: the variable RESTIC_PASSWORD]
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// PEM certificates to trust for S3. Its keys come from AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY
    #[arg(long, value_name = "FILE")]
    ca_file: Option<PathBuf>,
}

/// An open repository. It is usable only while this value lives.
pub struct Opened {
    /// The repository.
    pub repository: Repository,
    _mount: Option<TempMount>,
}

impl RepositoryArgs {
    /// Returns whether the user named a schedule or a repository.
    pub fn is_given(&self) -> bool {
        self.schedule.is_some() || self.repo.is_some()
    }

    /// Opens the repository. Blocks, so it must not be called in async code.
    pub fn open(&self, data_dir: &Path) -> anyhow::Result<Opened> {
        let Some(location) = &self.repo else {
            self.check_unused_credentials()?;
            return Opened::of_schedule(&schedule(data_dir, self.schedule.as_deref())?, data_dir);
        };
        let mut secret = Value::Null;
        set_location(&mut secret, location)?;
        self.credentials.apply(&mut secret)?;
        ensure!(setting(&secret, "password")?.is_some(), "pass --password-file, or set RESTIC_PASSWORD");
        Opened::existing(&Access::of(&secret)?)
    }

    /// Fails if a password would be ignored, so that nobody takes a wrong one for tested.
    pub fn check_unused_credentials(&self) -> anyhow::Result<()> {
        ensure!(self.repo.is_some() || self.credentials.password_file.is_none(), "--password-file needs --repo");
        Ok(())
    }
}

impl CredentialArgs {
    /// Copies the credentials from files and the environment into a Secret that has a location.
    pub fn apply(&self, secret: &mut Value) -> anyhow::Result<()> {
        let variable = |name| std::env::var_os(name).filter(|value| !value.is_empty());
        if let Some(password) = variable("RESTIC_PASSWORD").filter(|_| self.password_file.is_none()) {
            set_setting(secret, "password", password.as_encoded_bytes());
            // restic trims a password file, but not the variable.
            let is_exact = setting(secret, "password")?.as_deref() == password.to_str();
            ensure!(is_exact, "RESTIC_PASSWORD must not start or end with white space");
        }
        for (key, file) in [("password", &self.password_file), ("ca.crt", &self.ca_file)] {
            let Some(file) = file else { continue };
            let context = || format!("failed to read {}", file.display());
            set_setting(secret, key, &std::fs::read(file).with_context(context)?);
            ensure!(setting(secret, key).with_context(context)?.is_some(), "{} is empty", file.display());
        }
        if let Location::S3(url) = Location::parse(&setting(secret, "to")?.unwrap_or_default())? {
            skein_backup::validate_s3_url(&url)?;
            for key in ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_DEFAULT_REGION"] {
                if let Some(value) = variable(key) {
                    set_setting(secret, key, value.as_encoded_bytes());
                }
                ensure!(key.ends_with("REGION") || setting(secret, key)?.is_some(), "{url} needs the variable {key}");
            }
        }
        Ok(())
    }
}

impl Opened {
    /// Opens the repository of a schedule's Secret.
    pub fn of_schedule(secret: &Value, data_dir: &Path) -> anyhow::Result<Self> {
        if let Some(node) = other_node(secret, data_dir)? {
            bail!("the directory {} is on node {node}: run this command there", Access::of(secret)?.location);
        }
        Self::existing(&Access::of(secret)?)
    }

    /// Opens the repository `known_id`. Without one, opens any repository, or creates one in an empty target.
    pub fn for_backup(access: &Access, known_id: Option<&str>) -> anyhow::Result<Self> {
        let (target, mount) = target(access)?;
        Ok(Self { repository: Repository::open_or_init(&target, &access.password, known_id)?, _mount: mount })
    }

    fn existing(access: &Access) -> anyhow::Result<Self> {
        let _progress = progress::Progress::start(&format!("Opening {}", access.location));
        let (target, mount) = target(access)?;
        Ok(Self { repository: Repository::open(&target, &access.password)?, _mount: mount })
    }
}

/// Returns the node of a schedule's directory, unless that is this machine.
pub fn other_node(secret: &Value, data_dir: &Path) -> anyhow::Result<Option<String>> {
    let is_directory = matches!(Access::of(secret)?.location, Location::Directory(_));
    let me = join_token::identity(data_dir)?.name;
    Ok(setting(secret, "node")?.filter(|node| is_directory && *node != me))
}

/// Stores a location as the user typed it, making a relative path absolute.
pub fn set_location(secret: &mut Value, text: &str) -> anyhow::Result<()> {
    let is_path = !text.is_empty() && !text.contains(':');
    let text = if is_path { std::path::absolute(text)?.display().to_string() } else { text.to_owned() };
    set_setting(secret, "to", text.as_bytes());
    Ok(())
}

/// Creates a client of this machine's agent.
pub fn local_client(data_dir: &Path) -> anyhow::Result<Client> {
    Client::of(&kubeconfig::read(data_dir)?)
}

/// Lists the Secrets of all schedules.
pub fn schedules(data_dir: &Path) -> anyhow::Result<Vec<Value>> {
    let list = client::wait(local_client(data_dir)?.get(&format!("{SECRETS}?labelSelector={LABEL}")))?;
    Ok(items(&list["items"]).iter().filter(|secret| backups::name_of(secret).is_some()).cloned().collect())
}

/// Returns the Secret of the named schedule, or of the only one.
pub fn schedule(data_dir: &Path, name: Option<&str>) -> anyhow::Result<Value> {
    let mut all = schedules(data_dir)?;
    ensure!(!all.is_empty(), "there is no backup schedule: create one with `agent backup schedule`");
    let names = all.iter().filter_map(backups::name_of).collect::<Vec<_>>().join(", ");
    all.retain(|secret| name.is_none() || backups::name_of(secret) == name);
    ensure!(all.len() < 2, "name one of the backup schedules: {names}");
    all.pop().with_context(|| format!("there is no backup schedule {:?}, only {names}", name.unwrap_or_default()))
}

fn target(access: &Access) -> anyhow::Result<(Target, Option<TempMount>)> {
    Ok(match access.location.clone() {
        Location::Directory(path) => (Target::Directory(path.into()), None),
        Location::Nfs { server, path } => {
            // A hard mount would hang when the server vanishes. Files are synced before they count, so no error is missed.
            let mount = TempMount::new(&NfsShare { server, path, options: vec!["soft".into()] })?;
            (Target::Directory(mount.0.clone()), Some(mount))
        }
        Location::S3(url) => {
            let (access_key, secret_key) = (access.access_key.clone(), access.secret_key.clone());
            let (region, ca_pem) = (access.region.clone(), access.ca.clone());
            (Target::S3(S3Target { url, region, access_key, secret_key, ca_pem }), None)
        }
    })
}
