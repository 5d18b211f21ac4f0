//! Reads the repository's Rust files as text.

use std::fs;
use std::path::{Path, PathBuf};

pub fn root() -> &'static Path {
    Path::new(".")
}

/// Returns every Rust file below `directory`.
pub fn rust_files(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    let files = entries.flat_map(|path| if path.is_dir() { rust_files(&path) } else { vec![path] });
    files.filter(|path| path.extension().is_some_and(|extension| extension == "rs")).collect()
}

/// Returns the code below `src/DIRECTORY` without tests and comments, each file with its path from `src`.
pub fn shipped_sources(directory: &str) -> Vec<(String, String)> {
    let src = root().join("src");
    let mut sources = Vec::new();
    for file in rust_files(&src.join(directory)) {
        let path = file.strip_prefix(&src).unwrap().to_str().unwrap().to_owned();
        if path.contains("/tests/") || path.ends_with("tests.rs") {
            continue;
        }
        let text = fs::read_to_string(&file).unwrap();
        let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap().lines();
        sources.push((path, code.filter(|line| !line.trim_start().starts_with("//")).collect::<Vec<_>>().join("\n")));
    }
    assert!(!sources.is_empty(), "src/{directory} has no sources");
    sources
}

/// Returns the identifier that `text` starts with.
pub fn identifier(text: &str) -> Option<String> {
    let name: String = text.chars().take_while(|c| c.is_alphanumeric() || *c == '_').collect();
    (!name.is_empty()).then_some(name)
}

/// Returns every path of the `use` declarations, with groups expanded: `a::{b, c}` gives `a::b` and `a::c`.
pub fn paths_used(code: &str) -> Vec<String> {
    let starts_declaration = |at: usize| {
        let before = code[..at].rsplit('\n').next().unwrap_or_default().trim();
        before.is_empty() || before.starts_with("pub")
    };
    let mut paths = Vec::new();
    for (at, word) in code.match_indices("use ").filter(|(at, _)| starts_declaration(*at)) {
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

#[test]
fn use_groups_are_expanded() {
    let used = paths_used("pub use a::B;\nuse super::{\n    c::{self, D},\n    e as f,\n};\nlet because = x;");
    assert_eq!(used, ["a::B", "super::c::self", "super::c::D", "super::e::as::f"]);
}
