//! Divides the nodes' disk space among the apps.

use std::collections::BTreeMap;

use serde_json::Value;

use skein_app::Source;
use skein_app::space::{Disk, Figure, Piece, Space};
use skein_object::typed::Metadata;
use skein_object::{Quantity, keys};

use super::Summary;

/// The name under which data is listed whose node never saw its claim.
const NO_APP: &str = "(no app)";

/// The disk space of one app, which may be deleted.
#[derive(Debug, Default)]
pub struct AppSpace {
    /// The app's name.
    pub name: String,
    /// Its namespace.
    pub namespace: String,
    /// Its volumes, replicas, checkpoints and kept data.
    pub space: Space,
    /// The names of its host paths, shares and other volumes that no node measures.
    pub unmeasured: Vec<String>,
}

impl AppSpace {
    /// Lists by name the `apps` and the other owners of pieces. With a `node`, only those that have something there.
    pub fn all(space: &Space, apps: &[Summary], node: Option<&str>) -> Vec<Self> {
        let space = node.map_or_else(|| space.clone(), |node| space.on(node));
        let mut all: BTreeMap<(&str, &str), Self> = BTreeMap::new();
        for summary in apps.iter().filter(|it| is_on(&it.nodes, node)) {
            let key = (summary.app.name.as_str(), summary.app.namespace.as_str());
            all.entry(key).or_default().unmeasured = unmeasured(summary, node);
        }
        for piece in &space.pieces {
            all.entry((owner(piece, apps), piece.namespace.as_str())).or_default().space.pieces.push(piece.clone());
        }
        let complete = |((name, namespace), mut app): ((&str, &str), Self)| {
            app.space.gaps.clone_from(&space.gaps);
            Self { name: name.to_owned(), namespace: namespace.to_owned(), ..app }
        };
        all.into_iter().map(complete).collect()
    }

    /// Returns the [`Space::figures`], of which the total is a lower bound if the app has other data.
    pub fn figures(&self) -> [Figure; 5] {
        let mut figures = self.space.figures();
        let [.., total] = &mut figures;
        total.is_partial |= !self.unmeasured.is_empty();
        figures
    }
}

/// Returns whether the `disk` of a Node's data directory is that of its volumes too, going by their sizes.
pub fn holds_volumes(disk: Disk, node: &Value) -> bool {
    let size = Metadata::of_object(node).annotation(keys::VOLUME_CAPACITY).and_then(|it| it.parse::<Quantity>().ok());
    // The node corrects that size only once it is off by 5 %.
    size.is_some_and(|it| it.value().unsigned_abs().abs_diff(disk.capacity) <= disk.capacity / 16)
}

fn is_on(nodes: &[String], node: Option<&str>) -> bool {
    node.is_none_or(|node| nodes.iter().any(|it| it == node))
}

fn unmeasured(summary: &Summary, node: Option<&str>) -> Vec<String> {
    let paths = summary.services.iter().filter(|it| is_on(&it.nodes, node)).flat_map(|it| &it.paths);
    let foreign = summary.volumes.iter().filter(|it| it.node.is_none()).map(|it| &it.name);
    let mut names = Vec::new();
    for name in paths.chain(foreign) {
        if !names.contains(name) {
            names.push(name.clone());
        }
    }
    names
}

/// Names the app that has the claim of a piece, or else the one that had it.
fn owner<'a>(piece: &'a Piece, apps: &'a [Summary]) -> &'a str {
    let neighbours = || apps.iter().filter(|it| it.app.namespace == piece.namespace);
    let has_claim = |summary: &&Summary| summary.volumes.iter().any(|it| it.claim == piece.claim);
    let had_claim = |summary: &&Summary| match &piece.release {
        Some(release) => summary.app.source == Source::Helm && summary.app.name == *release,
        None => summary.app.has_rest(),
    };
    match neighbours().find(has_claim).or_else(|| neighbours().find(had_claim)) {
        Some(summary) => &summary.app.name,
        None if piece.namespace.is_empty() => NO_APP,
        None => piece.release.as_deref().unwrap_or(&piece.namespace),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use skein_app::space::Role;

    use super::*;

    fn app(name: &str, source: &str, volumes: &Value) -> Summary {
        let summary = json!({"name": name, "namespace": "my-shop", "source": source, "state": "Running", "urls": [],
            "nodes": ["n1"], "services": [], "volumes": volumes});
        serde_json::from_value(summary).unwrap()
    }

    fn piece(namespace: &str, claim: &str, role: Role, bytes: u64) -> Piece {
        Piece {
            node: "n1".into(),
            namespace: namespace.into(),
            release: None,
            claim: claim.into(),
            role,
            bytes: Some(bytes),
        }
    }

    #[test]
    fn a_disk_of_another_size_says_nothing_of_the_volumes() {
        let node = json!({"metadata": {"annotations": {keys::VOLUME_CAPACITY: "100Gi"}}});
        let holds = |size: u64| holds_volumes(Disk { capacity: size << 30, available: 1 }, &node);
        assert_eq!([30, 102].map(holds), [false, true]);
    }

    #[test]
    fn each_piece_counts_for_one_app_even_if_that_is_deleted() {
        let local = json!([{"name": "db", "claim": "data-db-0", "node": "n1", "replicas": []}]);
        let share = json!([{"name": "media", "claim": "media", "replicas": []}]);
        let apps = [app("my_shop", "compose", &share), app("store", "helm", &local)];
        let pieces = vec![
            piece("my-shop", "data-db-0", Role::Volume, 1),
            piece("my-shop", "old", Role::Kept, 2),
            piece("gone", "db", Role::Kept, 4),
            piece("", "", Role::Kept, 8),
        ];
        let space = Space { pieces, ..Space::default() };
        let describe = |it: &AppSpace| format!("{} {}", it.name, it.figures()[4].text(|bytes| bytes.to_string()));
        let totals = Vec::from_iter(AppSpace::all(&space, &apps, None).iter().map(describe));
        assert_eq!(totals, ["(no app) 8", "gone 4", "my_shop at least 2", "store 1"]);
        assert!(AppSpace::all(&space, &apps, Some("n2")).is_empty());
    }
}
