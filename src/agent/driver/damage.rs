//! The damage report: a file that lists what the WAL has lost, kept until the data is recovered or the operator accepts
//! the loss. A rewritten WAL shows no trace of the damage.

use std::path::{Path, PathBuf};
use std::time::Duration;

use skein_base::ids::{NodeId, Term};
use skein_base::time::{Mono, Wall};
use skein_disk::{DataDir, Recovered, read_concurrently};
use skein_host::replace_file;
use skein_state::store::record::{Body, Record};
use skein_state::store::{OpenReport, Slot};

use crate::bootstrap::node_identity::SoleAuthor;

/// The report's file name in the data directory. It has one line per damaged range.
pub const FILE: &str = "damage";
/// Interval between checks for whether the operator has deleted the file.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// Maximum number of lines in the file.
const MAX_LINES: usize = 1_000;
/// Size of the WAL frame header that precedes a record.
const FRAME_HEADER_BYTES: usize = 12;

/// The damage report of a data directory.
pub struct DamageReport {
    path: PathBuf,
    lines: Vec<String>,
    /// Whether the file is up to date. On a full disk it may be missing, which must not count as accepting the loss.
    written: bool,
    last_check: Mono,
}

impl DamageReport {
    /// Loads the report, and appends and logs any damage found during this startup.
    pub fn load(dir: &Path, recovered: &Recovered, report: &OpenReport, now: Wall) -> Self {
        let path = dir.join(FILE);
        let before = std::fs::read_to_string(&path).unwrap_or_default();
        let mut lines: Vec<String> = before.lines().map(str::to_owned).collect();
        for torn in &recovered.torn {
            tracing::info!("{torn}: the write was never acknowledged");
        }
        let damaged =
            recovered.damage.iter().map(|range| format!("{}{}", range.message, describe_subject(&range.bytes)));
        let refused = report.refused.iter().map(|r| format!("record {} is refused: {}", r.index, r.reason));
        let fresh: Vec<String> = damaged.chain(refused).collect();
        for line in &fresh {
            tracing::error!("the log is damaged: {line}");
        }
        let known = |line: &String| lines.iter().any(|known| known.ends_with(line.as_str()));
        let new: Vec<String> = fresh.iter().filter(|line| !known(line)).map(|line| format!("{now} {line}")).collect();
        lines.extend(new);
        lines.truncate(MAX_LINES);
        let mut damage = Self { path, lines, written: true, last_check: Mono::default() };
        if !fresh.is_empty() {
            damage.write();
        }
        damage
    }

    /// Returns one message for each loss.
    pub fn lines(&self) -> &[String] {
        &self.lines
    }

    /// Returns whether the operator has accepted the loss by deleting the file. Checks at most once per
    /// `POLL_INTERVAL`.
    pub fn is_loss_accepted(&mut self, now: Mono) -> bool {
        if self.lines.is_empty() || now.since(self.last_check) < POLL_INTERVAL {
            return false;
        }
        self.last_check = now;
        if !self.written {
            self.write();
            return false;
        }
        matches!(self.path.try_exists(), Ok(false))
    }

    /// Deletes the report once all data has been recovered.
    pub fn clear(&mut self) {
        self.lines.clear();
        // The operator may have deleted it already.
        let _ = std::fs::remove_file(&self.path);
    }

    fn write(&mut self) {
        let text = self.lines.join("\n") + "\n";
        let written = replace_file(&self.path, text.as_bytes());
        // The report must be durable before the WAL is rewritten.
        let synced = written.and_then(|()| std::fs::File::open(&self.path)?.sync_all());
        self.written = synced.is_ok();
        if let Err(error) = synced {
            tracing::warn!(%error, "failed to write the file {FILE}");
        }
    }
}

/// Returns a message suffix naming the object that a damaged frame was about, if it can still be parsed.
fn describe_subject(bytes: &[u8]) -> String {
    let record = bytes.get(FRAME_HEADER_BYTES..).and_then(|payload| Record::read(payload).ok());
    let Some(record) = record else { return String::new() };
    match (record.body.uid(), &record.body) {
        (_, Body::Change { birth: Some(birth), .. } | Body::Epoch { birth, .. }) => {
            format!("; it was about {}", birth.key)
        }
        (Some(uid), _) => format!("; it was about object {uid}"),
        _ => String::new(),
    }
}

/// Scans the WAL of a node that has lost its ballot and registers. Returns `None` if another node has written records
/// or the WAL is damaged.
pub fn sole_author_evidence(dir: &DataDir, me: NodeId) -> Option<SoleAuthor> {
    let recovered = read_concurrently(&dir.log_files().ok()?).ok()?;
    let mut term = Term(0);
    for raw in &recovered.records {
        let record = Record::read(raw.as_slice()).ok()?;
        if record.author != me {
            return None;
        }
        if let Body::Register { slot: Slot::Binding | Slot::Status | Slot::Spec, stamp, .. } = &record.body {
            term = term.max(Term(stamp.0));
        }
    }
    recovered.damage.is_empty().then_some(SoleAuthor { term })
}

#[cfg(test)]
mod tests {
    use skein_disk::wal::DamagedRange;

    use super::*;

    fn lost(what: &str) -> Recovered {
        Recovered { damage: vec![DamagedRange { message: what.into(), bytes: Vec::new() }], ..Recovered::default() }
    }

    #[test]
    fn damage_is_remembered_until_cleared() {
        let dir = tempfile::tempdir().unwrap();
        let load = |recovered: &Recovered| DamageReport::load(dir.path(), recovered, &OpenReport::default(), Wall(0));
        assert!(load(&Recovered::default()).lines().is_empty());
        assert!(!dir.path().join(FILE).exists());
        assert_eq!(load(&lost("a is damaged")).lines().len(), 1);
        assert_eq!(load(&lost("a is damaged")).lines().len(), 1, "reported only once");
        assert_eq!(load(&lost("b is damaged")).lines().len(), 2);
        let mut damage = load(&Recovered::default());
        assert_eq!(damage.lines().len(), 2, "the report outlives a WAL rewrite");
        damage.clear();
        assert!(load(&Recovered::default()).lines().is_empty());
    }

    #[test]
    fn deleting_the_file_accepts_the_loss() {
        let dir = tempfile::tempdir().unwrap();
        let mut damage = DamageReport::load(dir.path(), &lost("a"), &OpenReport::default(), Wall(0));
        assert!(!damage.is_loss_accepted(Mono(POLL_INTERVAL)));
        std::fs::remove_file(dir.path().join(FILE)).unwrap();
        assert!(!damage.is_loss_accepted(Mono(POLL_INTERVAL)), "checks are rate limited");
        assert!(damage.is_loss_accepted(Mono(POLL_INTERVAL * 2)));
    }
}
