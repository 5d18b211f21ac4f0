//! Loads the files that Docker Compose is to run: those on the disk, or else what was entered in the browser.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, fchown};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail, ensure};

use skein_app::kept::names;
use skein_compose::convert::{Conversion, Target, convert};
use skein_compose::files::Metadata;
use skein_compose::load::{self, Options};
use skein_compose::remembered::{self, Origin, Remembered};
use skein_compose::{Files, Project};
use skein_deploy::compose::import::say;
use skein_deploy::compose::source::{self, Disk};
use skein_deploy::compose::{adopted, objects, remember};
use skein_git_policy::stored::source_key;
use skein_io::safe_fs::{self, ignore_not_found};
use skein_object::text::operand;

use super::Context;

/// A file whose text only the cluster has.
pub struct File {
    pub path: PathBuf,
    text: String,
}

/// The project as Docker Compose will see it.
pub struct Loaded {
    pub project: Project,
    /// The project as the cluster runs it.
    pub conversion: Conversion,
    /// The files that have to be written first.
    pub files: Vec<File>,
}

/// Loads the project. Fails for one that a git source deploys, since the next commit would bring it back.
pub async fn load(cx: &Context<'_>) -> anyhow::Result<Loaded> {
    let last = remember::find(&cx.survey.contents).and_then(remembered::read).unwrap_or_default();
    let mut options = cx.session.options.clone();
    let mut files = Vec::new();
    match &last.origin {
        Origin::Source(name) => check_unfollowed(cx, name).await?,
        Origin::Browser => files = from_browser(cx, &last, &mut options)?,
        Origin::Cli => {}
    }
    let disk = Overlay(files.iter().map(|it| (it.path.clone(), it.text.clone().into_bytes())).collect());
    // The services of every profile may have data, but not all profiles may work together.
    let widest = Options { profiles: vec!["*".into()], ..options.clone() };
    let (project, conversion) = read(cx, &widest, &disk).or_else(|_| read(cx, &options, &disk))?;
    files.retain(|file| fs::read_to_string(&file.path).ok().as_ref() != Some(&file.text));
    Ok(Loaded { project, conversion, files })
}

fn read(cx: &Context<'_>, options: &Options, disk: &Overlay) -> anyhow::Result<(Project, Conversion)> {
    let project = load::load(options, disk).map_err(|error| source::failure(&error))?;
    let mut running = project.clone();
    adopted::add_adopted_volumes(&mut running, &Vec::from_iter(cx.claims().cloned()));
    let target = Target { is_preview: true, ..cx.survey.target(&running, Some(cx.node.clone())) };
    let conversion = convert(&running, &target, disk).map_err(|error| source::failure(&error))?;
    Ok((project, conversion))
}

async fn check_unfollowed(cx: &Context<'_>, source: &str) -> anyhow::Result<()> {
    let key = source_key(source);
    let path = format!("{}/{}", objects::collection("v1", &key.namespace, "secrets"), objects::escape(&key.name));
    ensure!(
        cx.namespace.client.find(&path).await?.is_none(),
        "project {:?} comes from the git source {source:?}, which would deploy it again: run `agent sync remove {}`, \
         which leaves its apps running, and then `eject` in a checkout that has its variables",
        cx.namespace.project,
        operand(source)
    );
    Ok(())
}

/// Returns the browser's file and variables in their places on the disk, and points `options` at them.
fn from_browser(cx: &Context<'_>, last: &Remembered, options: &mut Options) -> anyhow::Result<Vec<File>> {
    let name = &cx.namespace.project;
    let [(_, text)] = &last.files[..] else {
        bail!("the cluster does not have the file that was entered in the browser")
    };
    let mut dir = options
        .working_dir
        .join(options.project_dir.as_deref().unwrap_or(Path::new("")))
        .components()
        .collect::<PathBuf>();
    let mut path = dir.join("compose.yaml");
    if load::has_file(options, &Disk) {
        let present = source::load(options, &[], false)?;
        let deployed = cx.survey.snapshot.services();
        let is_same = deployed.is_empty() || deployed.iter().any(|service| source::defines(&present, service));
        match &present.files[..] {
            [only] if is_same => path.clone_from(only),
            other => bail!(
                "project {name:?} was last edited in the browser, and its file cannot take the place of {other:?}: move \
                 those away, or run this in an empty directory with -p"
            ),
        }
        dir = present.dir;
    }
    let variables = last.variables.iter().map(|(name, value)| (name.as_str(), value));
    let lines = variables.chain([("COMPOSE_PROJECT_NAME", name)]).map(|(name, value)| env_line(name, value));
    let env = File { path: dir.join(".env"), text: lines.collect() };
    options.files = vec![path.clone()];
    options.env_files = vec![env.path.clone()];
    options.project_name = Some(name.clone());
    options.project_dir = Some(dir);
    Ok(vec![File { path, text: text.clone() }, env])
}

fn env_line(name: &str, value: &str) -> String {
    let escapes = [('\\', "\\\\"), ('"', "\\\""), ('$', "\\$"), ('\n', "\\n"), ('\r', "\\r")];
    format!("{name}=\"{}\"\n", escapes.iter().fold(value.to_owned(), |text, (from, to)| text.replace(*from, to)))
}

impl File {
    /// Writes the file for the owner of its directory. A former one stays under a name with `time`.
    pub fn write(&self, time: &str) -> anyhow::Result<()> {
        self.try_write(time).with_context(|| format!("failed to write {:?}", self.path))
    }

    fn try_write(&self, time: &str) -> io::Result<()> {
        let (dir, name) = self.path.parent().zip(self.path.file_name()).ok_or(io::ErrorKind::InvalidInput)?;
        let draft = dir.join(".skein-eject");
        ignore_not_found(fs::remove_file(&draft))?;
        // Either file may have a password.
        let mut file = fs::File::options().write(true).create_new(true).mode(0o600).open(&draft)?;
        let owner = dir.metadata()?;
        fchown(&file, Some(owner.uid()), Some(owner.gid()))?;
        file.write_all(self.text.as_bytes())?;
        file.sync_all()?;
        let former = dir.join(names::replaced_path(&name.to_string_lossy(), time));
        // A link, so that an interruption never leaves the project without its file.
        let is_kept = ignore_not_found(fs::hard_link(&self.path, &former))?.is_some();
        safe_fs::rename(&draft, &self.path)?;
        let kept = if is_kept { format!("; the former one is {}", former.display()) } else { String::new() };
        say(&format!("wrote {}{kept}", self.path.display()));
        Ok(())
    }
}

/// The disk, with some files replaced.
struct Overlay(BTreeMap<PathBuf, Vec<u8>>);

impl Overlay {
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
