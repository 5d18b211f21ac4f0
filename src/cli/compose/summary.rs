//! The last lines of `up` and `protect`: what would not survive the loss of a node, and the app's URLs.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Context as _;

use skein_app::place::is_on_every_host;
use skein_app::volume_name_of;
use skein_compose::Project;
use skein_compose::convert::{Conversion, shown_path};
use skein_deploy::board;
use skein_deploy::compose::namespace::Namespace;
use skein_deploy::compose::objects::{self, CLAIM};
use skein_deploy::compose::report;
use skein_deploy::compose::snapshot::Poll;
use skein_insight::apps::{FETCHES_IMAGE, Summary};
use skein_object::keys;
use skein_object::text::printable;
use skein_object::typed::Metadata;

/// The longest that `up` waits for its summary.
const SUMMARY_TIMEOUT: Duration = Duration::from_secs(5);
/// The time that services get to be ready after the restart of a conversion.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// Interval between the simulations with which `protect` waits for images.
const IMAGE_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Prints what is pinned or has no replica, and the URLs. It is quiet if the server cannot tell.
pub async fn after_up(namespace: &Namespace<'_>, project: &Project, conversion: &Conversion, has_one_node: bool) {
    board::close();
    let read = async { tokio::try_join!(fetch(namespace, "false"), namespace.list(&[CLAIM])) };
    let Ok(Ok((summary, mut claims))) = tokio::time::timeout(SUMMARY_TIMEOUT, read).await else { return };
    let mut notes = pins(project, conversion);
    claims.retain(|claim| {
        let mut bare = summary.volumes.iter().filter(|it| it.node.is_some() && it.replicas.is_empty());
        objects::annotation(claim, keys::COPIES).is_none() && bare.any(|it| it.claim == objects::name(claim))
    });
    if !claims.is_empty() {
        let names = Vec::from_iter(claims.iter().map(|claim| volume_name_of(Metadata::of_object(claim))));
        notes.push(format!("unprotected, without a replica: {}", names.join(", ")));
    }
    if !notes.is_empty() {
        let condition = if has_one_node { "with a second node, " } else { "" };
        notes.push(format!("{condition}`agent protect {}` shows what can fail over", summary.app.arguments()));
    }
    notes.iter().for_each(|note| report::progress(&format!("note: {note}")));
    summary.urls.iter().for_each(|address| report::progress(&address.url));
}

/// Prints whether the app now survives the loss of a node, and its URLs. The replicas' nodes get `timeout` to fetch the
/// images.
pub async fn after_protect(namespace: &Namespace<'_>, timeout: Duration) -> anyhow::Result<()> {
    let poll = Poll::start();
    while !fetch(namespace, "false").await?.is_up() && poll.elapsed() < READY_TIMEOUT {
        poll.tick().await;
    }
    let mut summary = fetch(namespace, "true").await?;
    if is_fetching(&summary) {
        report::progress("waiting for the replicas' nodes to fetch the images");
    }
    while is_fetching(&summary) && poll.elapsed() < timeout {
        tokio::time::sleep(IMAGE_POLL_INTERVAL).await;
        summary = fetch(namespace, "true").await?;
    }
    let is_up = summary.is_up();
    let Summary { app, urls, safety, .. } = summary;
    if !is_up {
        report::warn(&format!("not all services are ready: see `agent why -n {}`", app.namespace));
    }
    let answer = safety.map(|it| it.survives).unwrap_or_default();
    let terms = if answer.terms.is_empty() { String::new() } else { format!(" ({})", answer.terms) };
    let mut lines = vec![format!("{} survives the loss of a node: {}{terms}", app.name, answer.word())];
    lines.extend(answer.causes.iter().map(|cause| format!("  - {}", cause.summary)));
    lines.extend(urls.into_iter().map(|address| address.url));
    lines.iter().for_each(|line| println!("{}", printable(line)));
    Ok(())
}

/// Returns whether a replica's node is about to have an image. Nothing is fetched for a pod that does not start.
fn is_fetching(summary: &Summary) -> bool {
    let mut causes = summary.safety.iter().flat_map(|safety| &safety.survives.causes);
    summary.is_up() && causes.any(|it| it.cause == FETCHES_IMAGE)
}

fn pins(project: &Project, conversion: &Conversion) -> Vec<String> {
    let mut notes = Vec::new();
    for (service, node) in conversion.services.iter().filter_map(|(name, it)| Some((name, it.node.as_ref()?))) {
        let own = conversion.binds.iter().filter(|it| it.service == *service && it.claim.is_none());
        let paths = own.filter(|it| !is_on_every_host(&it.path)).map(|it| shown_path(project, &it.path));
        let paths = Vec::from_iter(BTreeSet::from_iter(paths)).join(", ");
        notes.push(format!("{service} is pinned to node {node}{}{paths}", if paths.is_empty() { "" } else { " by " }));
    }
    notes
}

async fn fetch(namespace: &Namespace<'_>, safety: &str) -> anyhow::Result<Summary> {
    let query = [("name", &*namespace.project), ("namespace", &namespace.name), ("safety", safety)];
    crate::apps::fetch(namespace.client, &query).await?.apps.pop().context("the server lists no such app")
}
