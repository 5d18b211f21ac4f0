//! Makes the paths in a file absolute.

use std::collections::BTreeSet;
use std::path::{Component, Path, PathBuf};

use super::node::{Data, Node};
use super::options::Options;

/// The place at which the relative paths of a file start.
pub struct Base<'a> {
    dir: Option<&'a Path>,
    home: Option<&'a str>,
}

impl<'a> Base<'a> {
    /// Creates the base for a file whose paths start at `dir`, in the project in `project_dir`.
    pub fn new(options: &'a Options, project_dir: &Path, dir: &'a Path) -> Self {
        let home = options.environment.get("HOME").map(String::as_str);
        if !options.no_path_resolution {
            return Self { dir: Some(dir), home };
        }
        Self { dir: (dir != project_dir).then(|| dir.strip_prefix(project_dir).unwrap_or(dir)), home }
    }

    /// Resolves the paths of a service in long syntax, and notes the bind sources that were relative.
    pub fn service(&self, service: &mut Node, relative_binds: &mut BTreeSet<PathBuf>) {
        for path in [&["env_file", "*", "path"][..], &["label_file", "*"], &["develop", "watch", "*", "path"]] {
            service.each(path, &mut |node| self.path(node));
        }
        for path in [&["build", "context"][..], &["build", "additional_contexts", "*"]] {
            service.each(path, &mut |node| self.context(node));
        }
        service.each(&["build", "ssh", "*"], &mut |node| {
            if let Some((id, path)) = node.as_str().and_then(|text| text.split_once('=')) {
                node.data = Data::Text(format!("{id}={}", self.resolve(path)));
            }
        });
        service.each(&["volumes", "*"], &mut |mount| {
            if mount.field("type") == "bind" {
                let is_relative = !mount.field("source").starts_with(['/', '~']);
                mount.each(&["source"], &mut |node| self.path(node));
                relative_binds.extend(is_relative.then(|| PathBuf::from(mount.field("source"))));
            }
        });
    }

    /// Resolves the paths of the top-level resources, and gives each `build` its default context.
    pub fn project(&self, root: &mut Node) {
        for section in ["secrets", "configs"] {
            root.each(&[section, "*", "file"], &mut |node| self.path(node));
        }
        root.each(&["volumes", "*"], &mut |volume| {
            if volume.field("driver") == "local" && volume.get("driver_opts").is_some_and(|o| o.field("o") == "bind") {
                volume.each(&["driver_opts", "device"], &mut |node| self.path(node));
            }
        });
        root.each(&["services", "*", "build"], &mut |build| {
            if build.get("context").is_none() {
                build.set("context", build.with_text(&self.resolve(".")));
            }
        });
    }

    fn context(&self, node: &mut Node) {
        let text = node.as_str().unwrap_or_default();
        if !text.contains("://") && !["service:", "github.com/", "git@"].iter().any(|start| text.starts_with(start)) {
            self.path(node);
        }
    }

    fn path(&self, node: &mut Node) {
        if let Data::Text(text) = &mut node.data {
            *text = self.resolve(text);
        }
    }

    fn resolve(&self, text: &str) -> String {
        let Some(dir) = self.dir.filter(|_| !text.is_empty() && !text.starts_with('/') && !is_windows(text)) else {
            return text.to_owned();
        };
        let path = match (text.strip_prefix('~'), self.home) {
            (Some(rest), Some(home)) => join(dir, Path::new(&format!("{home}/{rest}"))),
            _ => join(dir, Path::new(text)),
        };
        path.to_string_lossy().into_owned()
    }
}

/// Tells whether a path starts with a drive letter or a server's name.
pub fn is_windows(text: &str) -> bool {
    matches!(text.as_bytes(), [b'\\', b'\\', ..] | [b'a'..=b'z' | b'A'..=b'Z', b':', ..])
}

/// Joins two paths, and removes `.` and `..` without looking at the disk.
pub fn join(dir: &Path, path: &Path) -> PathBuf {
    let mut out = PathBuf::new();
    for component in dir.join(path).components() {
        match component {
            Component::CurDir => {}
            Component::ParentDir if out.file_name().is_some() || out.has_root() => drop(out.pop()),
            _ => out.push(component),
        }
    }
    if out.as_os_str().is_empty() { PathBuf::from(".") } else { out }
}
