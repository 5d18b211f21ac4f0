//! The parts of `why` and `apps` that only a person gets. Scripts read the whole report, as they always have.

use std::io::{self, IsTerminal as _};
use std::time::Duration;

use hyper::Method;
use serde_json::Value;

use skein_client::Client;
use skein_deploy::compose::edits::unsent;
use skein_deploy::speech::{self, Stream};
use skein_insight::{Finding, Report, Severity};
use skein_object::text::count;

/// The longest wait for an addition, without which the command still has its answer.
const EXTRA_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns whether standard output is for a person.
pub fn is_wanted() -> bool {
    io::stdout().is_terminal() || speech::with_glossary(Stream::Out, |_, _| ()).is_some()
}

/// Reports the edits in the working directory that its project does not see. No node knows of those.
pub async fn unsent_edits(client: &Client, namespace: Option<&str>) -> Option<Finding> {
    let options = super::compose::options_here().ok()?;
    tokio::time::timeout(EXTRA_TIMEOUT, unsent::finding(client, &options, namespace)).await.ok()?
}

/// Takes the notes out of a report, and returns the line that stands for them.
pub fn take_notes(report: &mut Report) -> String {
    match std::mem::take(&mut report.notes).len() {
        0 => String::new(),
        notes => format!("\n`--all` also shows {}.\n", count(notes, "note")),
    }
}

/// Returns a line that counts the entries of `why`, since a running app may still have some. Empty without any.
pub async fn pointer(client: &Client, app: &str, namespace: &str) -> String {
    let pairs = [("app", app), ("namespace", namespace), ("brief", "true")].into_iter().filter(|it| !it.1.is_empty());
    let query = url::form_urlencoded::Serializer::new(String::new()).extend_pairs(pairs).finish();
    let path = format!("/skein.dev/why?{query}");
    let answer = tokio::time::timeout(EXTRA_TIMEOUT, client.send(Method::GET, &path, &Value::Null)).await;
    let report =
        answer.ok().and_then(|it| serde_json::from_value::<Report>(it.ok()?).ok()).unwrap_or_default().folded();
    let counts = [(Severity::Problem, "problem"), (Severity::Warning, "warning")].map(|(severity, noun)| {
        let number = report.findings.iter().filter(|it| it.severity == severity).count();
        (number > 0).then(|| count(number, noun))
    });
    let counts = Vec::from_iter(counts.into_iter().flatten()).join(" and ");
    if counts.is_empty() { counts } else { format!("`agent why` explains {counts}.\n") }
}
