//! `agent history` and `agent undo`.

use anyhow::{Context as _, bail};
use serde_json::Value;

use skein_agent::admin::history::{self, Change, History};
use skein_agent::admin::request::Request;
use skein_app::loss::{Loss, Operation};
use skein_app::replica_volumes::{self, Fate};
use skein_app::{Owner, api_path};
use skein_base::ids::Revision;
use skein_client::{self as client, Client};
use skein_deploy::rollback::{Subject, loss_of_undo};
use skein_object::text::printable;
use skein_object::typed::{Metadata, Workload, has_rollouts};
use skein_object::{Key, managed};
use skein_state::store::Entry;
use skein_update_policy::rollback::{Policy, Record, loss, template_of, version};

use super::agent::Agent;
use super::prompt;
use super::status::Format;

/// Maximum number of characters printed of a value.
const MAX_CELL_CHARS: usize = 40;
/// Maximum number of attempts at an undo while the object keeps changing.
const MAX_ATTEMPTS: usize = 5;

/// The arguments that select an object's namespace.
#[derive(clap::Args)]
pub struct NamespaceArgs {
    /// The object's namespace, if its kind is namespaced
    #[arg(short, long, default_value = "default")]
    namespace: String,
}

/// Prints an object's history.
pub fn show(agent: &Agent, object: &str, scope: &NamespaceArgs, format: Format) -> anyhow::Result<()> {
    let history: History = agent.ask(Request::History { object: object.into(), namespace: scope.namespace.clone() })?;
    match format {
        Format::Json => println!("{}", serde_json::to_string_pretty(&history)?),
        Format::Text => print!("{}", table(&history)),
    }
    Ok(())
}

/// The options of `agent undo`.
#[derive(Clone, Copy, clap::Args)]
pub struct UndoArgs {
    /// Revert even fields that a later change has modified
    #[arg(long)]
    force: bool,
    /// Do not ask before giving up writes, or bringing back a version that has failed
    #[arg(short, long)]
    yes: bool,
    /// Only say whether the change can be reverted, and which writes that gives up
    #[arg(long)]
    dry_run: bool,
}

/// Reverts a change.
pub fn undo(agent: &Agent, object: &str, scope: &NamespaceArgs, change: &str, args: UndoArgs) -> anyhow::Result<()> {
    let UndoArgs { force, yes, dry_run } = args;
    let key = history::target(object, &scope.namespace)?;
    let (client, path) = (agent.client()?, api_path(&key));
    let (runtime, mut accepted) = (client::Blocking::new()?, Vec::new());
    for _ in 0..MAX_ATTEMPTS {
        let current = runtime.wait(client.get(&path))?;
        let reverted: Value = agent.ask(Request::Revert {
            object: object.into(),
            namespace: scope.namespace.clone(),
            current: current.clone(),
            change: change.into(),
            force,
        })?;
        let risk = runtime.wait(assess(&client, &key, &current, template_of(&reverted)))?;
        if let Some(owner) = Owner::of_object(Metadata::of_object(&current)).filter(|_| accepted.is_empty()) {
            eprintln!("warning: {}", printable(&owner.warning()));
        }
        if accepted.is_empty() {
            prompt::show(&replica_losses(&current, &reverted));
        }
        if dry_run {
            prompt::show(&risk.losses);
            println!("change {change} of {key} can be undone (dry run)");
            return Ok(());
        }
        if !accepted.contains(&risk) {
            prompt::consent(risk.operation, &risk.losses, yes)?;
            accepted.push(risk);
        }
        if runtime.wait_for_write(client.put(&format!("{path}?fieldManager={}", managed::ROLLBACK), &reverted))? {
            println!("change {change} of {key} is undone");
            return Ok(());
        }
    }
    bail!("{key} keeps being modified concurrently: try again")
}

/// Lists the anonymous volumes that go with replicas. Released scripts expect no question about them.
fn replica_losses(current: &Value, reverted: &Value) -> Vec<Loss> {
    let replicas = |workload| Workload::of(workload).spec().replicas();
    if version(template_of(reverted)) != version(template_of(current)) {
        replica_volumes::losses(Workload::of(current), Fate::Replaced)
    } else if replicas(reverted) < replicas(current) {
        replica_volumes::losses(Workload::of(current), Fate::Removed)
    } else {
        Vec::new()
    }
}

/// What the user has to agree to.
#[derive(PartialEq)]
struct Risk {
    operation: Operation,
    losses: Vec<Loss>,
}

/// Returns the risk of giving the object `current` this pod template, and prints the warnings that are no loss.
async fn assess(client: &Client, key: &Key, current: &Value, template: &Value) -> anyhow::Result<Risk> {
    let is_watched = has_rollouts(key.kind) && matches!(Policy::of(current), Ok(Some(_)));
    if !is_watched || version(template) == version(template_of(current)) {
        return Ok(Risk { operation: Operation::Undo, losses: Vec::new() });
    }
    let subject = Subject { client, object: format!("{}/{}", key.kind.singular, key.name), namespace: &key.namespace };
    let losses = Vec::from_iter(loss_of_undo(&subject.object, &subject.progress().await?, template));
    let lease = Record::key(Metadata::of_object(current).uid().parse().ok().context("the object has no uid")?);
    let stored = client.find(&api_path(&lease)).await?;
    let record = stored.and_then(|stored| Record::read(&Entry::of(lease, Revision(0), &stored)));
    let failure = record.and_then(|record| earlier_failure(&record, key, &version(template)));
    if let Some(failure) = &failure {
        eprintln!("warning: {}", printable(&format!("{}: {failure}", subject.object)));
    }
    let operation = if failure.is_some() { Operation::UndoToFailed } else { Operation::Undo };
    Ok(Risk { operation, losses })
}

/// Says why `version` did not stay, if the record knows.
fn earlier_failure(record: &Record, key: &Key, version: &str) -> Option<String> {
    let mut failures = record.failure().into_iter().chain(&record.superseded);
    let failure = failures.find(|it| it.version == version && !it.is_manual && version != record.good);
    let hold = record.hold.as_ref().filter(|hold| hold.version == version && hold.until.is_none());
    let retry = hold.map(|_| format!("; `{} --retry` starts it if it stays held", loss::command(key)));
    let why = failure.map(|it| format!("failed because {}", it.cause));
    let why = why.or_else(|| hold.map(|hold| format!("is held because {}", hold.reason)))?;
    Some(format!("this brings back a version that {why}{}", retry.unwrap_or_default()))
}

fn table(history: &History) -> String {
    let mut rows = vec![["CHANGE", "WHEN", "WHO", "NODE", "FIELD", "OLD", "NEW"].map(str::to_owned)];
    if history.cut {
        let none = || "<none>".to_owned();
        rows.push([none(), none(), none(), none(), "(earlier changes are not kept)".into(), none(), none()]);
    }
    rows.extend(history.changes.iter().flat_map(lines));
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0);
    let widths: Vec<usize> = (0..7).map(width).collect();
    let mut out = String::new();
    for row in &rows {
        let cells: Vec<String> = row.iter().zip(&widths).map(|(cell, width)| format!("{cell:<width$}")).collect();
        out.push_str(cells.join("   ").trim_end());
        out.push('\n');
    }
    out
}

fn lines(change: &Change) -> Vec<[String; 7]> {
    let or_none = |text: &str| if text.is_empty() { "<none>".to_owned() } else { text.to_owned() };
    let head = [change.change.clone(), or_none(change.time.as_deref().unwrap_or_default())];
    let who = [or_none(&change.user), or_none(&change.node)];
    let line = |field: &str, old: String, new: String| {
        let [change, when] = head.clone();
        let [user, node] = who.clone();
        [change, when, user, node, field.to_owned(), old, new]
    };
    if change.created {
        return vec![line("(created)", "<none>".into(), format!("{} fields", change.fields.len()))];
    }
    change.fields.iter().map(|f| line(&f.field, cell(f.old.as_ref()), cell(f.new.as_ref()))).collect()
}

/// Formats a value as a single truncated line.
fn cell(value: Option<&Value>) -> String {
    let text = match value {
        None => return "<none>".into(),
        Some(Value::String(text)) => text.clone(),
        Some(other) => other.to_string(),
    };
    let plain: String = text.chars().map(|c| if c.is_control() { ' ' } else { c }).collect();
    if plain.chars().count() <= MAX_CELL_CHARS {
        return if plain.is_empty() { "\"\"".into() } else { plain };
    }
    let start: String = plain.chars().take(MAX_CELL_CHARS - 3).collect();
    format!("{start}...")
}

#[cfg(test)]
mod tests {
    use skein_agent::admin::history::Field;
    use skein_object::kinds;
    use skein_update_policy::rollback::Failure;

    use super::*;

    fn change(created: bool, old: Option<Value>, new: Option<Value>) -> Change {
        let field = Field { field: "spec.replicas".into(), old, new };
        let (time, node) = (Some("2026-11-23T09:00:00Z".into()), "n1".into());
        Change { change: "5d0a1c44".into(), time, user: String::new(), node, created, fields: vec![field] }
    }

    #[test]
    fn a_version_that_failed_before_the_last_update_is_named() {
        let failure = Failure { version: "b".into(), cause: "it crashed".into(), ..Failure::default() };
        let mut record = Record::new("c".into());
        record.superseded = Some(failure);
        let said = |version| earlier_failure(&record, &Key::new(&kinds::DEPLOYMENT, "shop", "web"), version);
        assert_eq!(said("b").as_deref(), Some("this brings back a version that failed because it crashed"));
        assert_eq!(said("a"), None);
    }

    #[test]
    fn table_has_one_row_per_field() {
        let changes = vec![change(true, None, Some(1.into())), change(false, Some(1.into()), None)];
        let text = table(&History { object: "x".into(), cut: false, changes });
        let want = "CHANGE     WHEN                   WHO      NODE   FIELD           OLD      NEW\n\
                    5d0a1c44   2026-11-23T09:00:00Z   <none>   n1     (created)       <none>   1 fields\n\
                    5d0a1c44   2026-11-23T09:00:00Z   <none>   n1     spec.replicas   1        <none>\n";
        assert_eq!(text, want);
    }

    #[test]
    fn marks_compacted_history_and_truncates_long_values() {
        let changes = vec![change(false, Some("".into()), Some(format!("a\n{}", "b".repeat(99)).into()))];
        let text = table(&History { object: "x".into(), cut: true, changes });
        assert!(text.lines().nth(1).is_some_and(|line| line.contains("(earlier changes are not kept)")), "{text}");
        let last = text.lines().last().unwrap_or_default();
        assert!(last.contains("\"\"") && last.ends_with("bbb...") && last.contains("a bbb"), "{last}");
    }
}
