//! Loads the files that Docker Compose is to run: those on the disk, or else what was entered in the browser.

use anyhow::ensure;

use skein_compose::Project;
use skein_compose::convert::{Conversion, Target, convert};
use skein_compose::load::{self, Options};
use skein_compose::remembered::{self, Origin};
use skein_deploy::compose::{adopted, objects, remember, source};
use skein_git_policy::stored::source_key;
use skein_object::text::operand;

use super::super::save::files::{self as edit, Overlay};
use super::Context;

pub use super::super::save::files::File;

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
    let options = &cx.session.options;
    let mut files = Vec::new();
    match &last.origin {
        Origin::Source(name) => check_unfollowed(cx, name).await?,
        Origin::Browser => files = edit::plan(&last, &cx.namespace.project, &cx.survey, options)?.files,
        Origin::Cli => {}
    }
    let disk = Overlay::new(&files);
    // The services of every profile may have data, but not all profiles may work together.
    let widest = Options { profiles: vec!["*".into()], ..options.clone() };
    let (project, conversion) = read(cx, &widest, &disk).or_else(|_| read(cx, options, &disk))?;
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
