//! The agent's part in traffic: it feeds the data path, and writes what follows for the cluster.

pub mod cluster_settings;
mod feed;
mod steward;

use std::io::Read;
use std::sync::Arc;
use std::time::Instant;

use tokio::sync::watch;

use skein_base::ids::Revision;
use skein_handle::Handle;
use skein_net::datapath::{self, Setup, Voice};
use skein_routing::reader::Reader;

pub(super) use feed::Feed;
pub(super) use steward::Steward;

/// Runs this process as a data path. `log`: has logs written to a voice, as JSON or not.
///
/// # Errors
/// It was not started by an agent, or cannot start.
pub fn carry(log: impl FnOnce(Voice, bool)) -> anyhow::Result<()> {
    let mut given = Vec::new();
    std::io::stdin().read_to_end(&mut given)?;
    let (setup, voice): (Setup, _) = (serde_json::from_slice(&given)?, Voice::default());
    log(voice.clone(), setup.log_json);
    std::panic::set_hook(Box::new(|panic| tracing::error!("the data path has {panic}")));
    nix::sys::prctl::set_name(c"skein-traffic")?;
    if let Err(error) = super::host::warden::leave_unit(datapath::COMMAND) {
        tracing::warn!("the data path may end with the agent, for it cannot leave the cgroup {error}");
    }
    // The pods that it carries for need processors too, and threads that share little work spend it on waking each other.
    let mut builder = match std::thread::available_parallelism().map_or(1, |cores| cores.get() / 2) {
        0 | 1 => tokio::runtime::Builder::new_current_thread(),
        half => {
            let mut builder = tokio::runtime::Builder::new_multi_thread();
            builder.worker_threads(half.min(8));
            builder
        }
    };
    let runtime = builder.enable_all().build()?;
    let ended = runtime.block_on(datapath::run(setup, voice));
    runtime.shutdown_background();
    Ok(ended?)
}

/// Something that is computed of the view, and kept up to date.
#[derive(Clone)]
struct Followed<T> {
    /// `None` at first.
    value: watch::Receiver<Option<Arc<T>>>,
    /// For which view it holds.
    seen: watch::Receiver<Option<Revision>>,
}

/// Computes again whenever what was read has changed, for a third of the time at most. Ends with the node's loop.
fn follow<T: Eq + Send + Sync + 'static>(
    handle: &Handle,
    compute: impl Fn(&Reader) -> T + Clone + Send + 'static,
) -> Followed<T> {
    let ((value_in, value), (seen_in, seen), handle) = (watch::channel(None), watch::channel(None), handle.clone());
    tokio::spawn(async move {
        loop {
            let (view, compute, began) = (handle.snapshot(), compute.clone(), Instant::now());
            let at = view.revision();
            let Ok((new, mut read)) = tokio::task::spawn_blocking(move || Reader::track(&view, compute)).await else {
                return;
            };
            if value_in.borrow().as_deref() != Some(&new) {
                value_in.send_replace(Some(Arc::new(new)));
            }
            seen_in.send_replace(Some(at));
            tokio::time::sleep(began.elapsed() * 2).await;
            let stale = handle.until(|view| {
                let is_stale = read.is_stale(view);
                if !is_stale {
                    seen_in.send_replace(Some(view.revision()));
                }
                is_stale
            });
            if stale.await.is_none() {
                return;
            }
        }
    });
    Followed { value, seen }
}
