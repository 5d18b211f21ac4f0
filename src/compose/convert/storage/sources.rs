//! The files of the caller's machine that a project mounts, for commands that do not convert it.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;

use super::binds;
use super::bundle::{self, Bundle};
use super::claims::object_name;
use super::history::declared_paths;
use crate::files::Files;
use crate::project::Project;

/// A mounted file or directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileSource {
    /// Its absolute path.
    pub path: PathBuf,
    /// The name of its ConfigMap or Secret, if it travels as one.
    pub object: String,
    /// The section and the key of its top-level secret or config. A bind mount has none.
    pub entry: Option<(&'static str, String)>,
}

impl FileSource {
    /// Lists the bind mounts, and the secrets and configs with `file`.
    pub fn all(project: &Project) -> Vec<Self> {
        let mut all = Vec::new();
        for (_, path) in project.all_services().flat_map(|(_, service)| declared_paths(project, service)) {
            all.push(Self { object: binds::object_name(project, &path), path, entry: None });
        }
        for (section, listed) in [("secrets", project.view().secrets()), ("configs", project.view().configs())] {
            for (key, spec) in listed.iter() {
                let Some(file) = spec.file() else { continue };
                let entry = Some((section, key.to_owned()));
                all.push(Self { path: project.dir.join(file), object: object_name(key), entry });
            }
        }
        all
    }

    /// Returns the contents of its files, by their keys in the ConfigMap or Secret.
    ///
    /// # Errors
    /// Fails if they are unreadable, or too large for such an object.
    pub fn read(&self, files: &dyn Files) -> io::Result<BTreeMap<String, Vec<u8>>> {
        let mut contents = BTreeMap::new();
        for file in Bundle::read(files, &self.path)?.files {
            contents.insert(bundle::key(&file.path), file.bytes);
        }
        Ok(contents)
    }
}
