//! Holds the table of who may see whom (docs/architecture.md): a back door between rooms fails here.

#![allow(clippy::unwrap_used, reason = "a test that cannot read the sources fails")]

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// A room, and the rooms it may name. Rooms of one file stand for themselves.
type Row = (&'static str, &'static [&'static str]);

const PURE: &[Row] = &[
    ("ids", &[]),
    ("time", &[]),
    ("features", &[]),
    ("seal", &["ids"]),
    ("object", &["ids", "time"]),
    ("store", &["ids", "time", "seal", "object"]),
    ("trust", &["ids", "time", "seal", "object"]),
    ("authorization", &["ids", "object", "store", "trust"]),
    ("storage", &["ids", "time", "object", "store"]),
    ("scheduler", &["ids", "time", "object", "store", "storage", "authorization"]),
    ("controllers", &["ids", "time", "object", "store", "storage", "authorization"]),
    ("kubelet", &["ids", "time", "object", "store", "storage", "trust"]),
    ("routing", &["ids", "time", "object", "store", "storage"]),
    ("membership", &["ids", "time"]),
    ("election", &["ids", "time"]),
    ("gossip", &["ids", "time", "store"]),
    (
        "node",
        &[
            "ids",
            "time",
            "features",
            "seal",
            "object",
            "store",
            "storage",
            "trust",
            "authorization",
            "membership",
            "election",
            "gossip",
            "scheduler",
            "controllers",
            "kubelet",
            "routing",
        ],
    ),
];

/// The handle, and the pure rooms whose words they speak.
const EDGE: &[Row] = &[
    ("config", &["object", "kubelet", "routing"]),
    ("handle", &["ids", "time", "object", "store", "trust", "node", "routing"]),
    ("firewall", &["routing"]),
    ("datapath", &["ids", "routing", "handle", "firewall", "mesh", "proxy", "dns"]),
    ("certificates", &["time", "object", "store", "trust", "node", "routing", "handle", "proxy"]),
    ("runtime", &["ids", "time", "object", "kubelet", "handle", "firewall", "beneath"]),
    ("beneath", &[]),
    ("copies", &["beneath"]),
    ("volumes", &["ids", "time", "object", "store", "storage", "kubelet", "handle", "runtime", "beneath", "copies"]),
    ("mesh", &["ids", "node", "handle"]),
    ("api", &["ids", "time", "object", "store", "storage", "trust", "authorization", "node", "routing", "handle"]),
    ("proxy", &["time", "routing", "handle", "firewall"]),
    ("dns", &["routing", "handle"]),
    ("disk", &["ids", "time", "features", "election"]),
    ("cli", &["agent", "config", "features", "storage", "trust", "beneath", "datapath"]),
];

/// Rooms that see all: the composition root, and the fuzz targets.
const ROOTS: &[&str] = &["agent", "fuzzing", "lib", "main"];

/// What a pure room may never name: clocks, sockets, files, tasks, locks, randomness that is not seeded.
const BANNED: &[&str] = &[
    "tokio",
    "std::fs",
    "std::net::Tcp",
    "std::net::Udp",
    "std::thread",
    "Instant::now",
    "SystemTime",
    "Mutex",
    "RwLock",
    "thread_rng",
    "rand::rng(",
    "std::process",
    "bollard",
    "hyper",
    "axum",
];

/// Rooms whose files stand in layers. A folder's `mod.rs` stands above all in it.
const LAYERED: &[&str] = &["api"];

/// A folder of the store, and the parts of `Store` that its methods may name.
const STORE: &[(&str, &str)] = &[
    (
        "change",
        "names clock documents allocations decided disorder tombstones batches snapshot revisions steps projections sights",
    ),
    ("conflicts", "names allocations disorder notices tombstones snapshot"),
    ("epoch", "documents waiting quarantine epochs notices"),
    ("intake", "clock documents outbox waiting quarantine epochs tombstones batches held snapshot steps is_worker"),
    ("secrets", "keys snapshot"),
    ("peers", "strangers outbox tombstones batches manifests news held revisions ephemerals"),
    ("tombstones", "documents outbox waiting quarantine tombstones batches manifests news held snapshot steps"),
    (
        "view",
        "names clock outbox decided tombstones batches news snapshot revisions steps ephemerals projections sights",
    ),
];
/// What all of those may name.
const STORE_FOR_ALL: &str = "now objects scribe";

#[test]
fn dirs_of_the_store_touch_only_their_parts() {
    let mut named: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for (_, path, code) in sources().into_iter().filter(|(room, ..)| room == "store") {
        let dir = path.parent().unwrap().file_name().unwrap().to_string_lossy();
        for methods in code.split("\nimpl Store {").skip(1).filter(|_| dir != "store") {
            let parts = fields_named(methods.split("\n}").next().unwrap());
            let parts = parts.filter(|part| !STORE_FOR_ALL.split(' ').any(|common| common == part));
            named.entry(dir.to_string()).or_default().extend(parts);
        }
    }
    let table = STORE.iter().map(|(dir, parts)| (dir.to_string(), parts.split(' ').map(Into::into).collect()));
    assert_eq!(named, table.collect());
}

/// What follows `self.` and is not called.
fn fields_named(code: &str) -> impl Iterator<Item = String> {
    code.split("self").skip(1).filter_map(|rest| {
        let rest = rest.trim_start().strip_prefix('.')?;
        head(rest).filter(|name| !rest[name.len()..].starts_with('('))
    })
}

#[test]
fn rooms_see_only_what_the_table_allows() {
    let table: BTreeMap<_, BTreeSet<_>> =
        PURE.iter().chain(EDGE).map(|(room, sees)| (*room, sees.iter().copied().collect())).collect();
    let mut wrong = Vec::new();
    for (room, path, code) in sources() {
        if ROOTS.contains(&room.as_str()) {
            continue;
        }
        let allowed = table.get(room.as_str()).unwrap_or_else(|| panic!("room {room} is not in the table"));
        for seen in rooms_named(&code) {
            if seen != room && !allowed.contains(seen.as_str()) {
                wrong.push(format!("{}: {room} may not see {seen}", path.display()));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn pure_rooms_touch_nothing_of_the_world() {
    let mut wrong = Vec::new();
    for (room, path, code) in sources() {
        if !PURE.iter().any(|(pure, _)| *pure == room) {
            continue;
        }
        for word in BANNED {
            if code.contains(word) {
                wrong.push(format!("{}: {word}", path.display()));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn files_of_a_room_in_layers_import_each_other_in_no_circle() {
    for room in LAYERED {
        let mut imports = imports_within(room);
        assert!(imports.contains_key(*room), "room {room} is a folder");
        // Each sees what the files see that it sees, until that adds nothing: then one in a circle sees itself.
        loop {
            let before = imports.clone();
            for sees in imports.values_mut() {
                let further: Vec<_> = sees.iter().flat_map(|file| &before[file]).cloned().collect();
                sees.extend(further);
            }
            if imports == before {
                break;
            }
        }
        let circle: Vec<_> = imports.iter().filter(|(file, sees)| sees.contains(*file)).map(|(file, _)| file).collect();
        assert!(circle.is_empty(), "these import each other in a circle: {circle:#?}");
    }
}

#[test]
fn comments_stand_by_themselves() {
    let mut files = Vec::new();
    for dir in ["src", "tests"] {
        walk_all(&Path::new(env!("CARGO_MANIFEST_DIR")).join(dir), &mut files);
    }
    let mut wrong = Vec::new();
    for path in files {
        let code = fs::read_to_string(&path).unwrap();
        let comments = code.lines().enumerate().filter_map(|(n, line)| Some((n, line.split_once("//")?.1)));
        wrong.extend(
            comments.filter(|(_, c)| cites_a_paper(c)).map(|(n, c)| format!("{}:{}:{c}", path.display(), n + 1)),
        );
    }
    assert!(wrong.is_empty(), "say the reason instead:\n{}", wrong.join("\n"));
}

#[test]
fn papers_that_are_not_here_are_found_and_standards_are_not() {
    for cites in [" as rule 12 says", " (rules 3, 7)", " (design, section 4)", " see issue 7", " of Issue #12"] {
        assert!(cites_a_paper(cites), "{cites}");
    }
    for stands in [" RFC 6455, section 7.1.1", " rules of a namespace", " the rule that a test breaks", " by design"] {
        assert!(!cites_a_paper(stands), "{stands}");
    }
}

/// Tells whether a comment sends its reader to a numbered rule, an issue or a plan that the repository does not have.
fn cites_a_paper(comment: &str) -> bool {
    let words: Vec<String> = comment.split_whitespace().map(str::to_lowercase).collect();
    let numbered = |pair: &[String]| {
        let noun = pair[0].trim_matches(['(', ',', ';']);
        let number = pair[1].trim_start_matches('#').starts_with(|c: char| c.is_ascii_digit());
        number && ["rule", "rules", "issue", "issues"].contains(&noun)
    };
    let planned = |pair: &[String]| pair[0].trim_matches('(') == "design," && pair[1].starts_with("section");
    words.windows(2).any(|pair| numbered(pair) || planned(pair))
}

/// Finds every source file, tests too.
fn walk_all(dir: &Path, out: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            walk_all(&path, out);
        } else if path.extension().is_some_and(|e| e == "rs") && !path.ends_with("tests/imports.rs") {
            out.push(path);
        }
    }
}

#[test]
fn the_reader_finds_what_it_looks_for() {
    let code = "use crate::{ids::Uid, store::{self, Snapshot}};\nlet x = crate::object::Key::of(v);";
    let seen: Vec<_> = rooms_named(code).into_iter().collect();
    assert_eq!(seen, ["ids", "object", "store"]);
    let used = paths_used("pub use a::B;\nuse super::{\n    c::{self, D},\n    e as f,\n};\nlet because = x;");
    assert_eq!(used, ["a::B", "super::c::self", "super::c::D", "super::e::as::f"]);
}

/// Every source file without its comments and its tests: (room, path, code).
fn sources() -> Vec<(String, PathBuf, String)> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let mut files = Vec::new();
    walk(&root, &mut files);
    assert!(files.len() > 20, "the sources are where they are looked for");
    files
        .into_iter()
        .map(|path| (room_of(&root, &path), path.clone(), shipped(&fs::read_to_string(&path).unwrap())))
        .collect()
}

fn walk(dir: &Path, out: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_stem().unwrap().to_string_lossy().into_owned();
        if name == "tests" || name.ends_with("_tests") {
            continue;
        }
        if path.is_dir() {
            walk(&path, out);
        } else if path.extension().is_some_and(|e| e == "rs") {
            out.push(path);
        }
    }
}

fn room_of(root: &Path, path: &Path) -> String {
    let inside = path.strip_prefix(root).unwrap();
    let first = inside.components().next().unwrap().as_os_str().to_string_lossy();
    first.trim_end_matches(".rs").to_owned()
}

/// Drops comments and the tests, which stand last in a file.
fn shipped(code: &str) -> String {
    let code = code.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
    code.lines().filter(|l| !l.trim_start().starts_with("//")).collect::<Vec<_>>().join("\n")
}

fn rooms_named(code: &str) -> BTreeSet<String> {
    let mut rooms = BTreeSet::new();
    for part in code.split("crate::").skip(1) {
        match part.strip_prefix('{') {
            Some(group) => rooms.extend(group_heads(group)),
            None => rooms.extend(head(part)),
        }
    }
    rooms
}

/// The first names of `{a::B, c::{d, e}}`, given without its first brace.
fn group_heads(group: &str) -> Vec<String> {
    let (mut depth, mut item, mut heads) = (0, String::new(), Vec::new());
    for c in group.chars() {
        match c {
            '{' => depth += 1,
            '}' if depth == 0 => break,
            '}' => depth -= 1,
            ',' if depth == 0 => heads.extend(head(std::mem::take(&mut item).trim())),
            _ => {}
        }
        if depth == 0 && c != ',' {
            item.push(c);
        }
    }
    heads.extend(head(item.trim()));
    heads
}

fn head(path: &str) -> Option<String> {
    let name: String = path.chars().take_while(|c| c.is_alphanumeric() || *c == '_').collect();
    (!name.is_empty()).then_some(name)
}

/// Which files of a room each of them names in its `use` lines, all as modules. A parent names its children.
fn imports_within(room: &str) -> BTreeMap<String, BTreeSet<String>> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let module = |path: &Path| {
        let inside = path.strip_prefix(&root).unwrap().with_extension("");
        inside.to_string_lossy().trim_end_matches("/mod").replace('/', "::")
    };
    let own = sources().into_iter().filter(|(of, ..)| of == room);
    let files: BTreeMap<String, String> = own.map(|(_, path, code)| (module(&path), code)).collect();
    let mut imports: BTreeMap<String, BTreeSet<String>> = files.keys().map(|f| (f.clone(), BTreeSet::new())).collect();
    for (file, code) in &files {
        if let Some(children) = file.rsplit_once("::").and_then(|(parent, _)| imports.get_mut(parent)) {
            children.insert(file.clone());
        }
        for path in paths_used(code) {
            let path = format!("{}::", absolute(file, &path));
            let named = files.keys().rfind(|other| path.starts_with(&format!("{other}::")));
            imports.get_mut(file).unwrap().extend(named.filter(|other| *other != file).cloned());
        }
    }
    imports
}

/// Returns a path that a module names as it is from the crate on.
fn absolute(mut module: &str, mut path: &str) -> String {
    if let Some(path) = path.strip_prefix("crate::") {
        return path.to_owned();
    }
    while let Some(rest) = path.strip_prefix("super::") {
        (module, path) = (module.rsplit_once("::").map_or("", |(parent, _)| parent), rest);
    }
    format!("{module}::{path}")
}

/// Every path of the `use` lines, with groups taken apart: `a::{b, c}` is `a::b` and `a::c`.
fn paths_used(code: &str) -> Vec<String> {
    let begins = |at: usize| {
        let before = code[..at].rsplit('\n').next().unwrap_or_default().trim();
        before.is_empty() || before.starts_with("pub")
    };
    let mut paths = Vec::new();
    for (at, word) in code.match_indices("use ").filter(|(at, _)| begins(*at)) {
        let tree = code[at + word.len()..].split(';').next().unwrap_or_default().replace(" as ", "::as::");
        let (mut groups, mut path) = (Vec::new(), String::new());
        for c in tree.chars().filter(|c| !c.is_whitespace()).chain([',']) {
            match c {
                '{' => groups.push(path.clone()),
                '}' => {
                    paths.push(std::mem::take(&mut path));
                    groups.pop();
                }
                ',' => paths.push(std::mem::replace(&mut path, groups.last().cloned().unwrap_or_default())),
                c => path.push(c),
            }
        }
    }
    paths.retain(|path| !path.is_empty() && !path.ends_with("::"));
    paths
}
