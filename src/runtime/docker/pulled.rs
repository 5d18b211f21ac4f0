//! Tracks the images that were pulled for pods. Only those are garbage-collected: the daemon is shared with the
//! administrator, whose built or loaded images may exist nowhere else.
//!
//! Each image has an empty marker file whose mtime is the last time a pod needed it. If the marker cannot be written,
//! the image is simply never removed.

use std::fs::{self, File};
use std::path::PathBuf;
use std::time::SystemTime;

use skein_base::time::Wall;

use super::Engine;

/// The directory of marker files.
pub struct PulledImages(PathBuf);

impl Engine {
    pub(super) fn pulled(&self) -> PulledImages {
        PulledImages(self.config.dir.join("pulled"))
    }
}

impl PulledImages {
    /// Records a newly pulled image.
    pub fn add(&self, id: &str) {
        let _ = fs::create_dir_all(&self.0).and_then(|()| File::create(self.file(id)));
    }

    /// Records that a pod needs an image.
    pub fn touch(&self, id: &str) {
        let _ = File::open(self.file(id)).and_then(|file| file.set_modified(SystemTime::now()));
    }

    /// Returns the last time a pod needed an image; `None` if it was not pulled for pods.
    pub fn last_used(&self, id: &str) -> Option<Wall> {
        let time = fs::metadata(self.file(id)).ok()?.modified().ok()?;
        Some(Wall::default() + time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default())
    }

    /// Deletes the marker of a removed image.
    pub fn forget(&self, id: &str) {
        let _ = fs::remove_file(self.file(id));
    }

    fn file(&self, id: &str) -> PathBuf {
        self.0.join(id.replace(|c: char| !c.is_ascii_alphanumeric(), "-"))
    }
}
