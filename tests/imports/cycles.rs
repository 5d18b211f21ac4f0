//! The files of the API server form layers: none imports a file that imports it. A parent is above its children.

use std::collections::{BTreeMap, BTreeSet};

use crate::sources::{paths_used, shipped_sources};

#[test]
fn api_files_have_no_import_cycle() {
    let mut imports = imports_within("api");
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
fn imports_within(name: &str) -> BTreeMap<String, BTreeSet<String>> {
    let module = |path: &str| {
        let path = path.trim_end_matches(".rs").trim_end_matches("/mod").trim_end_matches("/lib");
        path.replacen(name, "crate", 1).replace('/', "::")
    };
    let files: BTreeMap<_, _> = shipped_sources(name).into_iter().map(|(path, code)| (module(&path), code)).collect();
    let mut imports: BTreeMap<String, BTreeSet<String>> = files.keys().map(|f| (f.clone(), BTreeSet::new())).collect();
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
