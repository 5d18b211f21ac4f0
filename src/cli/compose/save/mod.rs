//! `agent compose save`: writes what was edited in the browser into the project's folder.

pub mod files;

use anyhow::{Context as _, ensure};

use skein_app::kept::names;
use skein_base::time::Wall;
use skein_compose::remembered::{self, Origin};
use skein_deploy::compose::import::say;
use skein_deploy::compose::namespace::Namespace;
use skein_deploy::compose::target::Survey;
use skein_deploy::compose::{remember, source};
use skein_object::typed::Metadata;

use super::session::Session;

/// The arguments of `save`.
#[derive(clap::Args)]
pub struct Save {
    /// Also replace a file that has changes of its own
    #[arg(long)]
    force: bool,
}

/// Runs the command.
pub async fn run(session: &Session, args: &Save) -> anyhow::Result<()> {
    let name = source::name_or_project(&session.options)?.0;
    let namespace = Namespace::new(&session.client, &name);
    let survey = Survey::read(&namespace).await?;
    let stored = remember::find(&survey.contents).and_then(|secret| Some((secret, remembered::read(secret)?)));
    let (secret, mut last) = stored.with_context(|| format!("the cluster has no files of project {name:?}"))?;
    if last.origin != Origin::Browser || last.folder.is_some() && last.edit.is_empty() {
        say(&format!("project {name} has no edit from the browser"));
        return Ok(());
    }
    let plan = files::plan(&last, &name, &survey, &session.options).context("nothing was written")?;
    for file in &plan.files {
        ensure!(
            args.force || !file.has_own_changes,
            "nothing was written: {} has changes that the browser has not seen. --force replaces it, and keeps it under \
             another name for you to merge",
            file.path.display()
        );
    }
    let time = names::time(Wall::from_secs(jiff::Timestamp::now().as_second()));
    plan.files.iter().try_for_each(|file| file.write(&time))?;
    if last.edit.saved_in.as_ref() != Some(&plan.dir) && plan.dir.to_str().is_some() {
        last.edit.saved_in = Some(plan.dir);
        let mut marked = last.secret(&namespace.name);
        // A newer edit must be neither overwritten nor taken for saved.
        marked["metadata"]["resourceVersion"] = Metadata::of_object(secret).resource_version().into();
        namespace
            .apply(&marked)
            .await
            .context("the files are written, but the cluster does not know: run this again")?;
    }
    say(if plan.files.is_empty() {
        "this folder has the edit from the browser already"
    } else {
        "this folder now has the edit from the browser. Read it before `up`, which deploys it with your rights"
    });
    Ok(())
}
