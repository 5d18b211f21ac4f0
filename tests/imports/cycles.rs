//! The API server's files and the agent's modules form layers without cycles. A parent is above its children.

use std::collections::{BTreeMap, BTreeSet};

use crate::sources::{paths_used, shipped_sources};

type Imports = BTreeMap<String, BTreeSet<String>>;

#[test]
fn api_files_have_no_import_cycle() {
    assert_acyclic(imports_within("api"));
}

#[test]
fn agent_modules_have_no_import_cycle() {
    let top = |module: &String| module.split("::").nth(1).unwrap_or("crate").to_owned();
    let mut imports: Imports = BTreeMap::new();
    for (file, imported) in imports_within("agent") {
        imports.entry(top(&file)).or_default().extend(imported.iter().map(top).filter(|other| *other != top(&file)));
    }
    assert_acyclic(imports);
}

fn assert_acyclic(mut imports: Imports) {
    // In the transitive closure, a file that is part of a cycle imports itself.
    loop {
        let before = imports.clone();
        for imported in imports.values_mut() {
            let indirect: Vec<_> = imported.iter().flat_map(|file| &before[file]).cloned().collect();
            imported.extend(indirect);
        }
        if imports == before {
            break;
        }
    }
    let cyclic: Vec<_> = imports.iter().filter(|(file, imported)| imported.contains(*file)).map(|(f, _)| f).collect();
    assert!(cyclic.is_empty(), "these modules are part of a cycle: {cyclic:#?}");
}

/// Returns the modules of a crate that each of its modules imports. A parent imports its children.
fn imports_within(name: &str) -> Imports {
    let module = |path: &str| {
        let path = path.trim_end_matches(".rs").trim_end_matches("/mod").trim_end_matches("/lib");
        path.replacen(name, "crate", 1).replace('/', "::")
    };
    let files: BTreeMap<_, _> = shipped_sources(name).into_iter().map(|(path, code)| (module(&path), code)).collect();
    let mut imports: Imports = files.keys().map(|f| (f.clone(), BTreeSet::new())).collect();
    for (file, code) in &files {
        if let Some(children) = file.rsplit_once("::").and_then(|(parent, _)| imports.get_mut(parent)) {
            children.insert(file.clone());
        }
        for path in paths_used(code) {
            let path = format!("{}::", absolute(file, &path));
            let target = files.keys().rfind(|other| path.starts_with(&format!("{other}::")));
            imports.get_mut(file).unwrap().extend(target.filter(|other| *other != file).cloned());
        }
    }
    imports
}

/// Resolves a path that `module` uses to one that starts at `crate`.
fn absolute(mut module: &str, mut path: &str) -> String {
    if path.starts_with("crate::") {
        return path.to_owned();
    }
    while let Some(rest) = path.strip_prefix("super::") {
        (module, path) = (module.rsplit_once("::").map_or("", |(parent, _)| parent), rest);
    }
    format!("{module}::{path}")
}
