//! Keeps pods off a host path that had data before a restore, and has none.

use std::fs;
use std::path::Path;

use skein_base::ids::Uid;

use super::super::error::Error;
use super::super::paths::failed;

/// The directory, in the agent's, with a file for each restored path that has been seen with data.
const SEEN: &str = "restored-paths";

/// Fails if `path` is missing or empty, unless it has had data since `restore`: an app may empty its own directory.
pub fn check_restored(path: &Path, restore: &str, data_dir: &Path) -> Result<(), Error> {
    let dir = data_dir.join(SEEN);
    let seen = dir.join(Uid::derived(&[restore.as_bytes(), path.as_os_str().as_encoded_bytes()]).to_string());
    if seen.exists() {
        return Ok(());
    }
    // The root of a new file system has `lost+found`.
    let has_entries = |entries: fs::ReadDir| entries.flatten().any(|entry| entry.file_name() != "lost+found");
    if fs::read_dir(path).map_or_else(|_| path.exists(), has_entries) {
        return fs::create_dir_all(&dir).and_then(|()| fs::write(&seen, "")).map_err(failed("write", &seen));
    }
    Err(Error::Files(format!(
        "host path {path:?} had data before the restore, and is empty on this node: bring the data back, or create any \
         file in that directory to start without it"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_must_have_had_data_once_since_the_restore() {
        let tmp = tempfile::tempdir().unwrap();
        let path = tmp.path().join("data");
        let passes = |restore| check_restored(&path, restore, tmp.path()).is_ok();
        assert!(!passes("first"), "it is missing");
        fs::create_dir_all(path.join("lost+found")).unwrap();
        assert!(!passes("first"), "it is empty");
        fs::write(path.join("file"), "").unwrap();
        assert!(passes("first"));
        fs::remove_dir_all(&path).unwrap();
        assert_eq!([passes("first"), passes("second")], [true, false]);
    }
}
