//! `agent history` and `agent undo`.

use std::path::Path;

use anyhow::bail;
use serde_json::Value;

use skein_agent::admin::history::{self, Change, History};
use skein_object::typed::has_rollouts;
use skein_updates::rollback::{Policy, template_of};

use super::client::{self, Client};
use super::kubeconfig;
use super::rollback::{self, Subject};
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
pub fn show(dir: &Path, object: &str, scope: &NamespaceArgs, format: Format) -> anyhow::Result<()> {
    let history = history::read(dir, &history::target(object, &scope.namespace)?)?;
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
    /// Do not ask before taking back a new image gives up writes
    #[arg(short, long)]
    yes: bool,
    /// Only say whether the change can be reverted, and which writes that gives up
    #[arg(long)]
    dry_run: bool,
}

/// Reverts a change.
pub fn undo(dir: &Path, object: &str, scope: &NamespaceArgs, change: &str, args: UndoArgs) -> anyhow::Result<()> {
    let UndoArgs { force, yes, dry_run } = args;
    let key = history::target(object, &scope.namespace)?;
    let (client, path) = (Client::of(&kubeconfig::read(dir)?)?, history::path(&key));
    let gives_up_writes = client::wait(async {
        // An idle connection belongs to the runtime that opened it.
        let client = Client::of(&kubeconfig::read(dir)?)?;
        let current = if dry_run || has_rollouts(key.kind) { client.get(&path).await? } else { return Ok(false) };
        let reverted = history::revert(dir, &key, &current, change, force)?;
        if !has_rollouts(key.kind) || !matches!(Policy::of(&current), Ok(Some(_))) {
            return Ok(false);
        }
        let subject = Subject {
            client: &client,
            object: format!("{}/{}", key.kind.singular, key.name),
            namespace: &key.namespace,
        };
        Ok(rollback::warn_of_undo(&subject.object, &subject.progress().await?, template_of(&reverted)))
    })?;
    if dry_run {
        println!("change {change} of {key} can be undone (dry run)");
        return Ok(());
    }
    if gives_up_writes && !yes {
        rollback::confirm_undo()?;
    }
    client::wait_for_write(async {
        for _ in 0..MAX_ATTEMPTS {
            let current = client.get(&path).await?;
            let reverted = history::revert(dir, &key, &current, change, force)?;
            if client.put(&path, &reverted).await? {
                println!("change {change} of {key} is undone");
                return Ok(());
            }
        }
        bail!("{key} keeps being modified concurrently: try again")
    })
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

    use super::*;

    fn change(created: bool, old: Option<Value>, new: Option<Value>) -> Change {
        let field = Field { field: "spec.replicas".into(), old, new };
        let (time, node) = (Some("2026-11-23T09:00:00Z".into()), "n1".into());
        Change { change: "5d0a1c44".into(), time, user: String::new(), node, created, fields: vec![field] }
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
