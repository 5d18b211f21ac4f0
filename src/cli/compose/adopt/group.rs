//! Makes one adoption of several: no project stops before all have passed their checks, and all go back if one fails.
//!
//! The projects prepare in turn, so that each sees the namespaces of those before it. Then they stop, copy and start at
//! once, since one may need another to become healthy.

use anyhow::anyhow;
use tokio::sync::watch;

/// The projects that are adopted together.
pub struct Group {
    /// Their names.
    pub projects: Vec<String>,
    progress: watch::Sender<Progress>,
}

#[derive(Default)]
struct Progress {
    prepared: usize,
    healthy: usize,
    /// The first project that has failed.
    failed: Option<usize>,
}

impl Group {
    pub fn new(projects: Vec<String>) -> Self {
        Self { projects, progress: watch::Sender::default() }
    }

    /// Waits until the projects before the one at `index` are prepared.
    pub async fn await_turn(&self, index: usize) -> anyhow::Result<()> {
        self.until(|progress| progress.prepared >= index).await
    }

    /// Counts a project as prepared, and waits for the others.
    pub(super) async fn prepared(&self) -> anyhow::Result<()> {
        self.progress.send_modify(|progress| progress.prepared += 1);
        self.until(|progress| progress.prepared >= self.projects.len()).await
    }

    /// Counts a project as healthy, and waits for the others.
    pub(super) async fn healthy(&self) -> anyhow::Result<()> {
        self.progress.send_modify(|progress| progress.healthy += 1);
        self.until(|progress| progress.healthy >= self.projects.len()).await
    }

    /// Ends the adoption of all projects, unless it is complete.
    pub fn fail(&self, project: &str) {
        let index = self.projects.iter().position(|it| it == project);
        self.progress.send_modify(|progress| {
            if progress.healthy < self.projects.len() {
                progress.failed = progress.failed.or(index);
            }
        });
    }

    /// Returns the index of the project that has failed first.
    pub fn culprit(&self) -> Option<usize> {
        self.progress.borrow().failed
    }

    /// Returns once a project has failed.
    pub(super) async fn failure(&self) -> anyhow::Result<()> {
        self.until(|_| false).await
    }

    async fn until(&self, is_reached: impl Fn(&Progress) -> bool) -> anyhow::Result<()> {
        let mut progress = self.progress.subscribe();
        let failed = progress.wait_for(|it| it.failed.is_some() || is_reached(it)).await?.failed;
        failed.map_or(Ok(()), |index| Err(anyhow!("project {:?} could not be adopted", self.projects[index])))
    }
}
