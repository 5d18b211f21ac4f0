//! Sums the disk space of volumes, replicas, checkpoints and [kept data](crate::kept), as the nodes have listed them.
//!
//! Invariant: *nothing unknown counts as 0*. A size that was not measured, or a node without an answer, makes each sum
//! that it could be part of a lower bound.

use std::collections::BTreeMap;

use serde_json::Value;

skein_object::views! {
    /// A node's `/stats/summary`.
    struct Statistics {
        "node" => node: NodeStatistics<'a>,
    }

    struct NodeStatistics {
        "fs" => file_system: FileSystem<'a>,
    }

    struct FileSystem {
        "capacityBytes" => capacity: Option<u64>,
        "availableBytes" => available: Option<u64>,
    }
}

/// The purpose of a piece of data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// A volume on its primary node.
    Volume,
    /// A copy that could take over.
    Replica,
    /// A copy from before an update.
    Checkpoint,
    /// Deleted or set aside.
    Kept,
}

/// Data of one role on one node. A worker's texts and sizes are untrusted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Piece {
    /// The node that holds it.
    pub node: String,
    /// The namespace that it belongs or belonged to; empty if that is unknown.
    pub namespace: String,
    /// The Helm release of its claim.
    pub release: Option<String>,
    /// The name of its claim; empty if it has none.
    pub claim: String,
    /// Its purpose.
    pub role: Role,
    /// The disk space that it takes, if measured.
    pub bytes: Option<u64>,
}

/// The reason why a node may hold more than its pieces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Gap {
    /// It is being asked.
    Pending,
    /// It does not answer.
    Silent,
    /// It has not listed the host paths that restores have replaced.
    Unsearched,
}

/// A sum that knows whether a part is missing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Figure {
    /// The sum of the known parts.
    pub known: u64,
    /// Whether a part is unknown.
    pub is_partial: bool,
}

/// Pieces of data, and the nodes that may hold more.
#[derive(Clone, Debug, Default)]
pub struct Space {
    /// The pieces.
    pub pieces: Vec<Piece>,
    /// The gaps, by node.
    pub gaps: BTreeMap<String, Gap>,
}

/// The file system of a node's data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Disk {
    /// Its size in bytes.
    pub capacity: u64,
    /// The bytes that are free.
    pub available: u64,
}

impl Figure {
    /// Adds a part, which is `None` if it is unknown.
    pub fn add(&mut self, part: Option<u64>) {
        self.known = self.known.saturating_add(part.unwrap_or(0));
        self.is_partial |= part.is_none();
    }

    /// Returns the sum in words: `12Mi`, `at least 12Mi` or `unknown`.
    pub fn text(self, format: fn(u64) -> String) -> String {
        match (self.known, self.is_partial) {
            (0, true) => "unknown".to_owned(),
            (0, false) => "0".to_owned(),
            (known, true) => format!("at least {}", format(known)),
            (known, false) => format(known),
        }
    }
}

impl Space {
    /// The names of the [`Self::figures`].
    pub const COLUMNS: [&str; 5] = ["Volumes", "Replicas", "Checkpoints", "Kept", "Total"];

    /// Returns the part that is on `node`.
    #[must_use]
    pub fn on(&self, node: &str) -> Self {
        let pieces = Vec::from_iter(self.pieces.iter().filter(|it| it.node == node).cloned());
        let mut gaps = self.gaps.clone();
        gaps.retain(|name, _| name == node);
        Self { pieces, gaps }
    }

    /// Returns the bytes of each role, and then of all.
    pub fn figures(&self) -> [Figure; 5] {
        [Some(Role::Volume), Some(Role::Replica), Some(Role::Checkpoint), Some(Role::Kept), None].map(|it| self.sum(it))
    }

    /// Returns a sentence for each reason why a figure is a lower bound.
    pub fn notes(&self) -> Vec<String> {
        let of_gap = |(node, gap): (&String, &Gap)| match gap {
            Gap::Pending => format!("Machine {node} is measuring its data."),
            Gap::Silent => format!("Machine {node} does not answer, so its data is not counted."),
            Gap::Unsearched => format!("Machine {node} has not listed the folders that restores have set aside."),
        };
        let mut notes = Vec::from_iter(self.gaps.iter().map(of_gap));
        for piece in self.pieces.iter().filter(|it| it.bytes.is_none()) {
            let note = format!("Machine {} has more files than it could measure in time.", piece.node);
            if !notes.contains(&note) {
                notes.push(note);
            }
        }
        notes
    }

    /// Sums one role, or all.
    fn sum(&self, role: Option<Role>) -> Figure {
        let includes = |other: Role| role.is_none_or(|it| it == other);
        let is_partial = self.gaps.values().any(|gap| *gap != Gap::Unsearched || includes(Role::Kept));
        let mut figure = Figure { known: 0, is_partial };
        self.pieces.iter().filter(|it| includes(it.role)).for_each(|it| figure.add(it.bytes));
        figure
    }
}

impl Disk {
    /// Returns the API path of the statistics that [`Self::of`] reads.
    pub fn path(node: &str) -> String {
        format!("/api/v1/nodes/{node}/proxy/stats/summary")
    }

    /// Reads a node's statistics. `None` if they lack the figures.
    pub fn of(statistics: &Value) -> Option<Self> {
        let found = Statistics::of(statistics).node().file_system();
        Some(Self { capacity: found.capacity()?, available: found.available()? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn piece(node: &str, role: Role, bytes: Option<u64>) -> Piece {
        Piece { node: node.into(), namespace: "shop".into(), release: None, claim: "db".into(), role, bytes }
    }

    fn texts(space: &Space) -> String {
        space.figures().map(|it| it.text(|bytes| bytes.to_string())).join(", ")
    }

    #[test]
    fn nothing_unknown_counts_as_zero() {
        let pieces = vec![piece("n1", Role::Volume, Some(5)), piece("n2", Role::Replica, Some(4))];
        let mut space = Space { pieces, ..Space::default() };
        assert_eq!(texts(&space), "5, 4, 0, 0, 9");
        assert!(space.notes().is_empty());
        space.pieces.push(piece("n1", Role::Checkpoint, None));
        assert_eq!(texts(&space), "5, 4, unknown, 0, at least 9");
        space.gaps.insert("n1".into(), Gap::Unsearched);
        assert_eq!(texts(&space), "5, 4, unknown, unknown, at least 9");
        space.gaps.insert("n3".into(), Gap::Silent);
        assert_eq!(texts(&space), "at least 5, at least 4, unknown, unknown, at least 9");
        assert_eq!(texts(&space.on("n2")), "0, 4, 0, 0, 4");
        assert_eq!(texts(&space.on("n3")), "unknown, unknown, unknown, unknown, unknown");
        assert_eq!(space.notes().len(), 3);
    }
}
