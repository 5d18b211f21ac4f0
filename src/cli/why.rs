//! `agent why`.

use std::path::PathBuf;

use anyhow::Context as _;

use skein_insight::text::count;
use skein_insight::{Finding, Report, Severity};

use super::client;
use super::connection::ConnectionArgs;
use super::findings;
use super::status::Format;

/// The arguments of `agent why`.
#[derive(clap::Args)]
pub struct Args {
    /// The object as KIND/NAME or KIND NAME, such as pod/web-0; omit it to list everything that is wrong
    #[arg(num_args = 0..=2, value_name = "OBJECT")]
    object: Vec<String>,
    /// The object's namespace [default: the context's]. Without an object: look only there [default: everywhere]
    #[arg(short, long)]
    namespace: Option<String>,
    /// Look in all namespaces, as without this flag
    #[arg(short = 'A', long, hide = true, conflicts_with_all = ["namespace", "object"])]
    all_namespaces: bool,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    output: Format,
    #[command(flatten)]
    connection: ConnectionArgs,
}

/// Asks the API server, and prints its answer.
pub fn run(args: &Args, settings_file: Option<PathBuf>) -> anyhow::Result<()> {
    let client = args.connection.client(settings_file)?;
    let mut query = url::form_urlencoded::Serializer::new(String::new());
    let mut namespace = args.namespace.as_ref();
    if !args.object.is_empty() {
        query.append_pair("object", &args.object.join("/"));
        namespace = namespace.or(client.namespace.as_ref());
    }
    query.extend_pairs(namespace.map(|namespace| ("namespace", namespace)));
    let answer = client::wait(client.send(
        hyper::Method::GET,
        &format!("/skein.dev/why?{}", query.finish()),
        &serde_json::Value::Null,
    ))?;
    let report: Report = serde_json::from_value(answer).context("the server's answer is not understood")?;
    let text = match args.output {
        Format::Json => serde_json::to_string_pretty(&report)? + "\n",
        Format::Text => render(&report),
    };
    Ok(findings::print(&text)?)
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
