//! `agent why`.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context as _;

use skein_client::{self as client, Client, JSON};
use skein_insight::finding::{LOG_PREFIX, LogRef};
use skein_insight::naming::Part;
use skein_insight::{Finding, Report, Severity};
use skein_object::text::{count, shorten};

use super::connection::ConnectionArgs;
use super::status::Format;
use super::{brief, findings, naming, words};

/// Maximum number of crashes whose logs are quoted.
const MAX_LOGS: usize = 10;
/// The part of a log that is read.
const LOG_TAIL: &str = "tailLines=8&limitBytes=65536";
/// Maximum length of a quoted line.
const MAX_LINE_CHARS: usize = 300;
/// Timeout for a log, whose node may have died.
const LOG_TIMEOUT: Duration = Duration::from_secs(4);

/// The arguments of `agent why`.
#[derive(clap::Args)]
pub struct Args {
    /// APP, APP/SERVICE, APP/VOLUME or KIND/NAME, such as blog/db or pod/web-0; omit it to list everything that is wrong
    #[arg(num_args = 0..=2, value_name = "OBJECT")]
    object: Vec<String>,
    /// The object's namespace [default: the context's]. Without an object: look only there [default: everywhere]
    #[arg(short, long)]
    namespace: Option<String>,
    /// Look in all namespaces, as without this flag
    #[arg(short = 'A', long, hide = true, conflicts_with_all = ["namespace", "object"])]
    all_namespaces: bool,
    /// List each consequence of a cause, and the notes that need no action, as JSON does
    #[arg(long)]
    all: bool,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    output: Format,
    #[command(flatten)]
    connection: ConnectionArgs,
}

/// Asks the API server, and prints its answer.
pub fn run(args: &Args, settings_file: Option<PathBuf>) -> anyhow::Result<()> {
    let client = args.connection.client(settings_file)?;
    let (text, namespace) = (args.object.join("/"), args.namespace.as_deref());
    let is_for_person = args.output == Format::Text && brief::is_wanted();
    let asker = Asker { client: &client, is_for_person, is_brief: is_for_person && !args.all };
    let mut report =
        if args.object.is_empty() { asker.list(None, namespace)? } else { asker.explain(&text, namespace)? };
    let notes = if asker.is_brief { brief::take_notes(&mut report) } else { String::new() };
    client::wait(quote_logs(&client, &mut report))?;
    if args.output == Format::Text {
        report = words::glossary().report(report);
    }
    let text = match args.output {
        Format::Json => serde_json::to_string_pretty(&report)? + "\n",
        Format::Text if args.all => render(&report),
        Format::Text => render(&report.folded()) + &notes,
    };
    Ok(findings::print(&text)?)
}

/// Puts the questions to the server.
struct Asker<'a> {
    client: &'a Client,
    is_for_person: bool,
    is_brief: bool,
}

impl Asker<'_> {
    fn explain(&self, text: &str, namespace: Option<&str>) -> anyhow::Result<Report> {
        let named = naming::resolve(self.client, text, namespace, Part::Any)?;
        if let Some(app) = &named.app {
            return self.list(Some(&app.name), Some(&app.namespace));
        }
        let Some((first, others)) = named.objects.split_first() else {
            return self.ask(Some(("object", text)), namespace.or(self.client.namespace.as_deref()));
        };
        let about = |object| self.ask(Some(("object", &naming::reference(object))), Some(&first.namespace));
        let mut report = about(first)?;
        // A service and its volume often share a name.
        for other in others {
            report.findings.extend(about(other)?.findings);
        }
        Ok(report)
    }

    /// Lists what is wrong with an app, a namespace or the cluster.
    fn list(&self, app: Option<&str>, namespace: Option<&str>) -> anyhow::Result<Report> {
        let mut report = self.ask(app.map(|name| ("app", name)), namespace)?;
        if self.is_for_person {
            let unsent = client::wait(async { Ok(brief::unsent_edits(self.client, namespace).await) });
            report.findings.extend(unsent.unwrap_or_default());
        }
        Ok(report)
    }

    fn ask(&self, subject: Option<(&str, &str)>, namespace: Option<&str>) -> anyhow::Result<Report> {
        let pairs = subject.into_iter().chain(namespace.map(|namespace| ("namespace", namespace)));
        let pairs = pairs.chain(self.is_brief.then_some(("brief", "true")));
        let query = url::form_urlencoded::Serializer::new(String::new()).extend_pairs(pairs).finish();
        let path = format!("/skein.dev/why?{query}");
        let answer = client::wait(self.client.send(hyper::Method::GET, &path, &serde_json::Value::Null))?;
        serde_json::from_value(answer).context("the server's answer is not understood")
    }
}

/// Adds the last lines of crashed containers, as far as the API lets the user read them.
async fn quote_logs(client: &Client, report: &mut Report) -> anyhow::Result<()> {
    let crashes = report.findings.iter_mut().filter(|finding| finding.log.is_some()).take(MAX_LOGS);
    futures_util::future::join_all(crashes.map(|finding| async move {
        let log = read_log(client, finding).await.unwrap_or_default();
        let lines = log.lines().filter(|line| !line.trim().is_empty());
        finding.evidence.extend(lines.map(|line| format!("{LOG_PREFIX}{}", shorten(line, MAX_LINE_CHARS))));
    }))
    .await;
    Ok(())
}

async fn read_log(client: &Client, finding: &Finding) -> Option<String> {
    let (LogRef { pod, container, previous }, namespace) = (finding.log.as_deref()?, &finding.object.namespace);
    let path =
        format!("/api/v1/namespaces/{namespace}/pods/{pod}/log?container={container}&previous={previous}&{LOG_TAIL}");
    let request = client.raw(hyper::Method::GET, &path, JSON, bytes::Bytes::new());
    let (status, body) = tokio::time::timeout(LOG_TIMEOUT, request).await.ok()?.ok()?;
    status.is_success().then(|| String::from_utf8_lossy(&body).into_owned())
}

fn render(report: &Report) -> String {
    let mut paragraphs: Vec<String> = report.findings.iter().map(paragraph).collect();
    if paragraphs.is_empty() {
        paragraphs.push("Nothing is wrong.\n".into());
    }
    if report.omitted > 0 {
        paragraphs.push(format!("And {}. Narrow the question with -n.\n", count(report.omitted, "more finding")));
    }
    paragraphs.extend(report.notes.iter().map(|note| findings::paragraph("Note: ", note)));
    paragraphs.join("\n")
}

fn paragraph(finding: &Finding) -> String {
    let label = if finding.severity == Severity::Warning { "Warning: " } else { "" };
    findings::paragraph(label, finding)
}

#[cfg(test)]
mod tests {
    use skein_insight::ObjectRef;

    use super::*;

    #[test]
    fn the_sentence_comes_first_and_text_cannot_control_the_terminal() {
        let finding = Finding::warning("A", ObjectRef::cluster(), "It is slow.").evidence("a\n\u{1b}[2J").command("ls");
        let report = Report { findings: vec![finding.hop("a -> b")], omitted: 2, notes: Vec::new() };
        let expected = "Warning: It is slow.\n  Fails at: a -> b\n  - a\\n\\u{1b}[2J\n  Try: ls\n\n\
                        And 2 more findings. Narrow the question with -n.\n";
        assert_eq!(render(&report), expected);
        assert_eq!(render(&Report::default()), "Nothing is wrong.\n");
    }
}
