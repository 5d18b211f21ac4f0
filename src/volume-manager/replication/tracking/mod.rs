//! Change tracking with fanotify, which lets the passes over a large volume visit only what may have changed.
//!
//! Events come from the whole file system and name inodes, which the index maps to paths. Watches on directories, as
//! with inotify, would miss writes through a hard link elsewhere and through an NFS server's file handles. Writes
//! through `mmap` or AIO cause no event, but the `open` before them does.
//!
//! Invariant: after a pass, each entry of the tree is either
//! * *watched*: after its events were subscribed to, it had no writer and then still matched the index, or
//! * *polled*: the next pass visits it. That includes each name of a hard-linked file, since passes need them together.
//!
//! Events only select what a pass visits, and it compares that as a scan would. Any doubt leads to a scan.

pub(super) mod events;
mod kernel;
mod watch;

use std::io;
use std::path::Path;

use cap_std::fs::Dir;

use super::diff::{Diff, PassMode, PassResult, Sink};
use super::digests::DirDigests;
use super::index::{INODES, Rows};
use crate::precopy::scanner::{Selection, Unchanged};
use watch::Watch;

pub(crate) use kernel::has_mounts;

/// The entries from which a tree is tracked. Scans of a smaller one cost less than the events of its file system.
const MIN_ENTRIES: u64 = 5_000;
/// The syncs between attempts on a tree that cannot be tracked.
const RETRY_SYNCS: u32 = 20;
/// The recently changed files that are polled, and so spared the test for writers.
const MAX_SPARED_FILES: usize = 64;

/// Runs the passes of the syncs to one replica.
pub struct Tracker {
    pub min_entries: u64,
    pub max_spared_files: usize,
    /// The scans of the current sync.
    pub scans: u32,
    watch: Option<Watch>,
    /// The entries that the last scan found.
    entries: Option<u64>,
    /// The syncs until a watch may start.
    delay: u32,
    /// Whether the last pass visited only a selection.
    was_partial: bool,
    /// Whether the log has said why the tree is not tracked.
    is_reported: bool,
}

impl Tracker {
    /// Creates a tracker, which always scans unless it `is_reused` for further syncs.
    pub fn new(is_reused: bool) -> Self {
        let (min_entries, max_spared_files) = (if is_reused { MIN_ENTRIES } else { u64::MAX }, MAX_SPARED_FILES);
        Self {
            min_entries,
            max_spared_files,
            scans: 0,
            watch: None,
            entries: None,
            delay: 0,
            was_partial: false,
            is_reported: false,
        }
    }

    pub fn start_sync(&mut self) {
        (self.scans, self.delay) = (0, self.delay.saturating_sub(1));
        self.watch.take_if(|watch| watch.has_expired());
    }

    /// Makes the next pass a scan.
    pub fn reset(&mut self) {
        self.watch = None;
    }

    /// Makes all passes of the next sync scans.
    pub fn suspend(&mut self) {
        (self.watch, self.delay) = (None, 2);
    }

    pub fn is_tracking(&self) -> bool {
        self.watch.as_ref().is_some_and(Watch::is_intact)
    }

    /// Runs a pass over `root`, the opened `dir`. A scan skips the directories that still have these `digests`.
    pub fn pass(
        &mut self,
        (dir, root): (&Path, &Dir),
        rows: &mut Rows<'_>,
        out: &mut dyn Sink,
        mode: PassMode<'_>,
        digests: &DirDigests,
    ) -> io::Result<PassResult> {
        if let Some(watch) = &mut self.watch {
            match watch.select(root, rows) {
                Ok(some) => {
                    self.was_partial = true;
                    return Diff::new(rows, out, mode).observed(watch).run_part(root, Unchanged::new(), some);
                }
                // Without the digests of a live scan, a frozen one would stop the pod for seconds.
                Err(error) if mode != PassMode::Live && self.was_partial => {
                    return Err(io::Error::other(format!("failed to track the volume's last changes: {error}")));
                }
                Err(error) => tracing::debug!(?dir, %error, "scanning a volume again"),
            }
        }
        (self.watch, self.scans, self.was_partial) = (None, self.scans + 1, false);
        let was_tracked = rows.children(INODES, &[])?.next().is_some();
        let is_large = self.entries.map_or(was_tracked, |entries| entries >= self.min_entries);
        if was_tracked && !is_large {
            rows.clear(INODES)?;
        }
        if is_large && self.delay == 0 && mode == PassMode::Live {
            self.delay = 1;
            match Watch::start(root, rows, self.max_spared_files) {
                Ok(mut watch) => {
                    let result = Diff::new(rows, out, mode).observed(&mut watch).run(root)?;
                    match watch.finish_scan(rows) {
                        Ok(()) => (self.watch, self.is_reported) = (Some(watch), false),
                        Err(error) => self.give_up(dir, &error),
                    }
                    self.entries = Some(result.entries);
                    return Ok(result);
                }
                Err(error) => self.give_up(dir, &error),
            }
        }
        let result = Diff::new(rows, out, mode).run_part(root, digests.unchanged(root), Selection::new())?;
        if mode == PassMode::Live {
            self.entries = Some(result.entries);
        }
        Ok(result)
    }

    fn give_up(&mut self, dir: &Path, error: &io::Error) {
        self.delay = RETRY_SYNCS;
        if !std::mem::replace(&mut self.is_reported, true) {
            tracing::info!(?dir, %error, "failed to track a volume's changes; each sync scans it");
        }
    }
}
