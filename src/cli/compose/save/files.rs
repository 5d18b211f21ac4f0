//! Finds the places of an edit from the browser in a folder, and writes it there.
//!
//! Whoever may edit the app may also write its record, so no path comes from there: only files that the folder's own
//! project reads are replaced.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, fchown};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};

use skein_app::kept::names;
use skein_compose::files::Metadata;
use skein_compose::folder::{self, Folder};
use skein_compose::load::{self, Options, variables};
use skein_compose::remembered::Remembered;
use skein_compose::{Files, Project};
use skein_deploy::compose::import::say;
use skein_deploy::compose::remember;
use skein_deploy::compose::source::{self, Disk};
use skein_deploy::compose::target::Survey;
use skein_io::safe_fs::{self, ignore_not_found};

/// The largest file of variables that is changed.
const MAX_ENV_BYTES: usize = 8 << 20;

/// The files that a folder needs to have an edit.
pub struct Plan {
    /// The project directory.
    pub dir: PathBuf,
    pub files: Vec<File>,
}

/// A file whose text only the cluster has.
pub struct File {
    pub path: PathBuf,
    text: String,
    /// Whether the present file has a text that the edit did not start from.
    pub has_own_changes: bool,
}

/// Plans for the folder that `options` choose, and the project `name` that remembers `last`.
///
/// # Errors
/// Fails if the folder is not the project's, or would not give the edited project afterwards.
pub fn plan(last: &Remembered, name: &str, survey: &Survey, options: &Options) -> anyhow::Result<Plan> {
    ensure!(!last.files.is_empty(), "the cluster does not have the file that was entered in the browser");
    let plan = if load::has_file(options, &Disk) {
        for_project(last, survey, &source::load(options, &[], false)?)?
    } else {
        for_empty_folder(last, name, options)?
    };
    let disk = Overlay::new(&plan.files);
    let result = load::load(options, &disk).map_err(|error| source::failure(&error));
    let result = result.context("with the edit from the browser, this folder's files would not load")?;
    let lacking = last.lacking(&result, &remember::texts(&result, &disk).unwrap_or_default()).join(", ");
    ensure!(
        lacking.is_empty(),
        "your shell or your flags would overrule this part of the edit from the browser: {lacking}. Unset such variables, \
         and pass the flags that `up` had"
    );
    Ok(plan)
}

fn for_project(last: &Remembered, survey: &Survey, present: &Project) -> anyhow::Result<Plan> {
    let texts = remember::texts(present, &Disk).context("a Compose file of this folder is a pipe, or too large")?;
    let mut plan = Plan { dir: present.dir.clone(), files: Vec::new() };
    if last.lacking(present, &texts).is_empty() {
        return Ok(plan);
    }
    let is_known = |text: &String| last.edit.has_replaced(text) || last.files.iter().any(|it| it.1 == *text);
    let deployed = survey.snapshot.services();
    let shares_service = deployed.is_empty() || deployed.iter().any(|service| source::defines(present, service));
    let is_alike = last.folder.is_some() || present.files.len() == 1;
    ensure!(
        is_alike && (shares_service || texts.iter().any(|it| is_known(&it.1))),
        "project {:?} was last edited in the browser, and its files cannot take the place of {:?}: {}",
        present.name,
        present.files,
        remedy(last)
    );
    for (name, text) in last.edited_files() {
        // An app that is one file may have it under any name.
        let is_only = last.files.len() == 1 && present.files.len() == 1;
        let found = if is_only { texts.first() } else { texts.iter().find(|it| it.0 == *name) };
        let found = found.map(|(name, text)| (present.dir.join(name), text));
        let found = found.filter(|(path, _)| path.starts_with(&present.dir) || present.files.contains(path));
        let (path, before) = found.with_context(|| {
            format!(
                "{name:?} was edited in the browser, and is not among this project's files: pass the -f that `up` had"
            )
        })?;
        if before != text {
            plan.files.push(File { path, text: text.clone(), has_own_changes: !is_known(before) });
        }
    }
    let changes = last.edited_variables();
    let path = folder::env_file(present, &Disk);
    let is_effective = changes.iter().all(|(name, value)| present.environment.get(name) == value.as_ref());
    if let Some(Folder { dir, env_file, .. }) = last.folder.as_ref().filter(|_| !is_effective) {
        let wanted = env_file.strip_prefix(dir).unwrap_or(env_file);
        ensure!(
            present.dir.join(wanted) == path,
            "the variables belong in {wanted:?}: pass the --env-file that `up` had"
        );
    }
    // The edited files may need the new variables, so those are written first.
    plan.files.splice(..0, with_variables(path, &changes)?);
    Ok(plan)
}

fn for_empty_folder(last: &Remembered, name: &str, options: &Options) -> anyhow::Result<Plan> {
    ensure!(is_one_file(last), "project {name:?} needs further files: {}", remedy(last));
    let dir = options.working_dir.join(options.project_dir.as_deref().unwrap_or(Path::new("")));
    let dir = PathBuf::from_iter(dir.components());
    let mut changes = BTreeMap::from([("COMPOSE_PROJECT_NAME".to_owned(), Some(name.to_owned()))]);
    for (name, value) in last.values() {
        changes.entry(name).or_insert(Some(value));
    }
    let text = last.files[0].1.clone();
    // The folder counts as empty until it has the Compose file, so an interrupted run starts again here.
    let mut files = Vec::from_iter(with_variables(dir.join(variables::FILE), &changes)?);
    files.push(File { path: dir.join("compose.yaml"), text, has_own_changes: false });
    Ok(Plan { dir, files })
}

fn is_one_file(last: &Remembered) -> bool {
    last.files.len() == 1 && last.folder.as_ref().is_none_or(Folder::is_self_contained)
}

fn remedy(last: &Remembered) -> String {
    match &last.folder {
        Some(folder) if !is_one_file(last) => format!("run this in its folder {:?}, or in a copy of that", folder.dir),
        _ => "move those away, or run this in an empty directory with -p".to_owned(),
    }
}

/// Returns the file of variables at `path` with `changes`, unless it has them.
fn with_variables(path: PathBuf, changes: &BTreeMap<String, Option<String>>) -> anyhow::Result<Option<File>> {
    if changes.is_empty() {
        return Ok(None);
    }
    let bytes =
        ignore_not_found(Disk.read(&path, MAX_ENV_BYTES)).with_context(|| format!("failed to read {path:?}"))?;
    let before = load::decode(bytes.unwrap_or_default()).with_context(|| format!("{path:?} is not in UTF-8"))?;
    let text = variables::change(&before, changes).map_err(|error| source::failure(&error))?;
    Ok((text != before).then_some(File { path, text, has_own_changes: false }))
}

impl File {
    /// Writes the file. A former one stays under a name with `time`.
    pub fn write(&self, time: &str) -> anyhow::Result<()> {
        self.try_write(time).with_context(|| format!("failed to write {:?}", self.path))
    }

    fn try_write(&self, time: &str) -> io::Result<()> {
        let (dir, name) = self.path.parent().zip(self.path.file_name()).ok_or(io::ErrorKind::InvalidInput)?;
        let draft = dir.join(".skein-draft");
        ignore_not_found(fs::remove_file(&draft))?;
        // A new file is private, since it may have a password.
        let mut file = fs::File::options().write(true).create_new(true).mode(0o600).open(&draft)?;
        let present = ignore_not_found(fs::symlink_metadata(&self.path))?.filter(fs::Metadata::is_file);
        let owner = present.clone().map_or_else(|| dir.metadata(), Ok)?;
        match fchown(&file, Some(owner.uid()), Some(owner.gid())) {
            // Only root may give a file away.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {}
            changed => changed?,
        }
        if let Some(present) = present {
            file.set_permissions(present.permissions())?;
        }
        file.write_all(self.text.as_bytes())?;
        file.sync_all()?;
        let former = dir.join(names::replaced_path(&name.to_string_lossy(), time));
        // A link, so that an interruption never leaves the project without its file.
        let is_link = self.path.is_symlink();
        let is_kept = match fs::hard_link(&self.path, &former) {
            // Some file systems have no hard links.
            Err(_) if self.path.exists() && !is_link && !former.exists() => {
                fs::copy(&self.path, &former).map(|_| true)?
            }
            linked => ignore_not_found(linked)?.is_some(),
        };
        safe_fs::rename(&draft, &self.path)?;
        let kept = if is_kept { format!("; the former one is {}", former.display()) } else { String::new() };
        say(&format!("wrote {}{kept}", self.path.display()));
        if is_link {
            say(&format!("warning: {} was a symbolic link, whose target lacks the edit", self.path.display()));
        }
        Ok(())
    }
}

/// The disk, with some files replaced.
pub struct Overlay(BTreeMap<PathBuf, Vec<u8>>);

impl Overlay {
    /// Returns the disk as it is once `files` are written.
    pub fn new(files: &[File]) -> Self {
        Self(files.iter().map(|it| (it.path.clone(), it.text.clone().into_bytes())).collect())
    }

    fn of(&self, path: &Path) -> &dyn Files {
        if self.0.contains_key(path) { &self.0 } else { &Disk }
    }
}

impl Files for Overlay {
    fn read(&self, path: &Path, max_bytes: usize) -> io::Result<Vec<u8>> {
        self.of(path).read(path, max_bytes)
    }

    fn metadata(&self, path: &Path) -> io::Result<Metadata> {
        self.of(path).metadata(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        Disk.list(dir)
    }
}
