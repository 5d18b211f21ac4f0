//! The last lines of a command that has replaced an app's data: whether the app is protected again.

use std::time::{Duration, Instant};

use skein_client::Client;
use skein_insight::apps::{Answer, Summary};
use skein_object::text::printable;

use super::apps::{fetch, verdict};
use super::console;

/// The longest that a command waits for a replica. A large volume takes hours, and the app runs meanwhile.
pub const MAX_WAIT: Duration = Duration::from_secs(60);
/// Interval between the simulations.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Waits while the answer for a selected app of `namespace` [may improve](Answer::may_improve), and prints it. An app
/// without replicas is left out. The command's own work is done, so nothing here fails it.
pub fn report(client: &Client, namespace: &str, is_selected: &dyn Fn(&Summary) -> bool, max_wait: Duration) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(anyhow::Error::from);
    match runtime.and_then(|runtime| runtime.block_on(settled(&client.detached(), namespace, is_selected, max_wait))) {
        Ok(apps) => apps.iter().for_each(print),
        Err(error) => {
            let line = format!("failed to find out whether a replica has the data; see `agent apps`: {error:#}");
            console::complain("warning", &line);
        }
    }
}

async fn settled(
    client: &Client,
    namespace: &str,
    is_selected: &dyn Fn(&Summary) -> bool,
    max_wait: Duration,
) -> anyhow::Result<Vec<Summary>> {
    let read = async |safety: &str| {
        let mut apps = fetch(client, &[("namespace", namespace), ("safety", safety)]).await?.apps;
        apps.retain(|app| is_selected(app) && app.volumes.iter().any(|it| it.wanted_replicas > 0));
        anyhow::Ok(apps)
    };
    // Most apps have no replica, and finding that out costs no simulation.
    if read("false").await?.is_empty() {
        return Ok(Vec::new());
    }
    let start = Instant::now();
    let mut has_waited = false;
    loop {
        let apps = read("true").await?;
        if start.elapsed() >= max_wait || !apps.iter().filter_map(survival).any(Answer::may_improve) {
            return Ok(apps);
        }
        if !std::mem::replace(&mut has_waited, true) {
            eprintln!("waiting until the app survives the loss of a node again");
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn survival(app: &Summary) -> Option<&Answer> {
    app.safety.as_ref().map(|it| &it.survives)
}

fn print(summary: &Summary) {
    let Some(answer) = survival(summary) else { return };
    let line = format!("{} survives the loss of a node: {}", summary.app.name, verdict(answer, false));
    if answer.yes == Some(true) {
        println!("{}", printable(&line));
        return;
    }
    console::complain("warning", &line);
    if answer.not_now || summary.volumes.iter().any(|it| it.wanted_replicas > 0 && it.replicas.is_empty()) {
        let command = format!("agent apps {}", summary.app.arguments());
        console::complain("note", &format!("`{command}` says when a replica has the restored data"));
    }
}
