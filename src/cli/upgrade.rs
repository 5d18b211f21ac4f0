//! `agent upgrade`: brings all nodes to another build, one after the other, this one last.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow, bail, ensure};
use tokio::net::UnixStream;
use tokio::time::{sleep, timeout};

use crate::agent::orders::{self, Wish};
use crate::agent::upgrade::{Build, Standing, Step, trial};
use crate::agent::{invite, wire};

use super::releases::{self, Download};

/// For how long a node must be well before it counts as that.
const STEADY: Duration = Duration::from_secs(3);
/// How long a node may take to answer; the first time it reads its own binary for that.
const ANSWER: Duration = Duration::from_secs(15);
/// How long it may take to end one build and start another.
const RESTART: Duration = Duration::from_secs(30);

/// Upgrades the cluster to files, one for each kind of machine, or to a version from `releases`.
pub fn run(folder: &Path, to: &[PathBuf], releases: Option<&str>) -> anyhow::Result<()> {
    invite::trusted(folder)?;
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let version = releases::version_in(to);
        let mut builds = if version.is_some() { BTreeMap::new() } else { read(to)? };
        let (mut nodes, mut away) = (Vec::new(), Vec::new());
        for name in orders::tell(folder, &Wish::Members).await?.0.lines() {
            let node = Node { folder, name: name.into() };
            match node.ask(&Step::Tell).await {
                Ok((standing, _)) => nodes.push((node, standing)),
                Err(_) => away.push(node.name),
            }
        }
        let machines = nodes.iter().map(|(_, standing)| standing.build.machine.as_str());
        let download = version.map(|version| Download::of(releases, version, &machines.collect())).transpose()?;
        builds.extend(read(download.as_ref().map_or(&[], |download| &download.files))?);
        if let Some((node, standing)) = nodes.iter().find(|(_, standing)| !builds.contains_key(&standing.build.machine))
        {
            bail!(
                "node {} is {}, and none of the files is for that: nothing is changed",
                node.name,
                standing.build.machine.escape_debug()
            );
        }
        for (node, before) in &nodes {
            let (build, file) = &builds[&before.build.machine];
            let done = node.upgrade(before, build, file).await;
            println!("{}: {}", node.name, done.with_context(|| format!("the upgrade stops at node {}", node.name))?);
        }
        ensure!(
            away.is_empty(),
            "left out, since they do not answer or their agents are from before this command: {}",
            away.join(", ")
        );
        Ok(())
    })
}

/// Reads builds, by the machines that they are for.
fn read(files: &[PathBuf]) -> anyhow::Result<BTreeMap<String, (Build, PathBuf)>> {
    let mut builds = BTreeMap::new();
    for file in files {
        let build = Build::of(file)?;
        if let Some((Build { machine, .. }, other)) = builds.insert(build.machine.clone(), (build, file.clone())) {
            bail!("{} and {} are both for {machine}", other.display(), file.display());
        }
    }
    Ok(builds)
}

struct Node<'a> {
    /// The data folder of the agent that leads to it.
    folder: &'a Path,
    name: String,
}

impl Node<'_> {
    async fn upgrade(&self, before: &Standing, build: &Build, file: &Path) -> anyhow::Result<String> {
        if before.build == *build && !before.on_trial {
            return Ok(format!("has this build of {} already", before.version.escape_debug()));
        }
        let (_, mut stream) = self.ask(&Step::Take(build.clone())).await?;
        tokio::io::copy(&mut tokio::fs::File::open(file).await?, &mut stream)
            .await
            .context("the build cannot be sent")?;
        answer(&mut stream).await?;
        drop(stream);
        let is_well = |now: &Standing| now.build == *build && (now.ready || !before.ready);
        self.until(trial::TIME + RESTART, |now| is_well(now) && now.on_trial).await?;
        self.ask(&Step::Keep).await?;
        let after = self.until(trial::TIME + RESTART, |now| is_well(now) && !now.on_trial).await?;
        Ok(format!("upgraded from {} to {}", before.version.escape_debug(), after.version.escape_debug()))
    }

    /// Waits until it has been so for a while.
    async fn until(&self, patience: Duration, is_so: impl Fn(&Standing) -> bool) -> anyhow::Result<Standing> {
        let (end, mut since) = (Instant::now() + patience, None);
        while Instant::now() < end {
            match self.ask(&Step::Tell).await.map(|(standing, _)| standing) {
                Ok(Standing { failed: Some(why), .. }) => {
                    bail!("it is back on its former build; the new one has failed: {}", why.escape_debug())
                }
                Ok(now) if is_so(&now) => {
                    if since.get_or_insert_with(Instant::now).elapsed() >= STEADY {
                        return Ok(now);
                    }
                }
                _ => since = None,
            }
            sleep(Duration::from_millis(200)).await;
        }
        bail!("it is not well after {} s: look at its log", patience.as_secs())
    }

    async fn ask(&self, step: &Step) -> anyhow::Result<(Standing, UnixStream)> {
        let asked = async {
            let (_, mut stream) = orders::tell(self.folder, &Wish::Upgrade(self.name.clone())).await?;
            wire::write(&mut stream, step).await?;
            Ok((answer(&mut stream).await?, stream))
        };
        timeout(ANSWER, asked).await.context("it does not answer")?
    }
}

async fn answer(stream: &mut UnixStream) -> anyhow::Result<Standing> {
    let answer: Result<Standing, String> = wire::read(stream).await.context("it does not answer")?;
    answer.map_err(|why| anyhow!(why.replace(char::is_control, " ")))
}
