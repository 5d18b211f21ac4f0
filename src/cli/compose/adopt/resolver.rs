//! Finds the mounted configuration files that name Docker's own DNS server, which pods do not have.

use std::fs;
use std::path::{Path, PathBuf};

use skein_app::place::may_be_backed_up;
use skein_compose::Project;
use skein_deploy::compose::report;

/// The address of Docker's DNS server in a container.
const ADDRESS: &str = "127.0.0.11";
/// The extensions of the files of nginx and HAProxy, which do not read `resolv.conf`.
const EXTENSIONS: [&str; 3] = ["cfg", "conf", "template"];
/// Maximum number of entries that are looked at in one mount, which may be a photo library.
const MAX_ENTRIES: usize = 512;
/// Size limit of a file that is read.
const MAX_FILE_BYTES: u64 = 256 << 10;

/// Warns of each service that mounts such a file.
pub fn warn(project: &Project) {
    for (service, spec) in project.view().services().iter() {
        let binds = spec.volumes().filter(|it| it.kind() == "bind").map(|it| Path::new(it.source()));
        if let Some(file) = binds.filter(|path| may_be_backed_up(path)).find_map(find) {
            report::warn(&format!(
                "{file:?} names Docker's DNS server {ADDRESS}, which {service} will not reach: after the adoption, write \
                 the `nameserver` of its /etc/resolv.conf there (10.96.0.10 by default), and run `agent compose restart`"
            ));
        }
    }
}

/// Searches the upper levels of `root` first.
fn find(root: &Path) -> Option<PathBuf> {
    let mut paths = vec![root.to_owned()];
    let mut next = 0;
    while let Some(path) = paths.get(next).cloned() {
        if names_address(&path) {
            return Some(path);
        }
        let entries = fs::read_dir(&path).into_iter().flatten().flatten();
        let room = MAX_ENTRIES - paths.len();
        paths.extend(entries.take(room).map(|entry| entry.path()));
        next += 1;
    }
    None
}

fn names_address(path: &Path) -> bool {
    let is_config = path.extension().is_some_and(|own| EXTENSIONS.iter().any(|it| own == *it));
    if !is_config || !path.metadata().is_ok_and(|it| it.is_file() && it.len() <= MAX_FILE_BYTES) {
        return false;
    }
    let text = fs::read_to_string(path).unwrap_or_default();
    let settings = text.lines().filter_map(|line| line.split('#').next());
    settings.flat_map(|line| line.split(|c: char| !c.is_ascii_digit() && c != '.')).any(|word| word == ADDRESS)
}
