//! Which images were pulled for pods. Only those are ever removed: the daemon is its owner's too, and what was built or loaded here may
//! be nowhere else.
//!
//! An empty file stands for each, its time for when a pod last wanted it. If that cannot be written the image stays, which harms nobody.

use std::fs::{self, File};
use std::path::PathBuf;
use std::time::SystemTime;

use skein_base::time::Wall;

use super::Engine;

/// The folder of these files.
pub struct Pulled(PathBuf);

impl Engine {
    pub(super) fn pulled(&self) -> Pulled {
        Pulled(self.config.folder.join("pulled"))
    }
}

impl Pulled {
    /// An image was pulled that was not there.
    pub fn add(&self, id: &str) {
        let _ = fs::create_dir_all(&self.0).and_then(|()| File::create(self.file(id)));
    }

    /// A pod wants an image.
    pub fn wanted(&self, id: &str) {
        let _ = File::open(self.file(id)).and_then(|file| file.set_modified(SystemTime::now()));
    }

    /// Returns when that last was; `None` if it was not pulled for pods.
    pub fn last_wanted(&self, id: &str) -> Option<Wall> {
        let time = fs::metadata(self.file(id)).ok()?.modified().ok()?;
        Some(Wall::default() + time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default())
    }

    /// An image is gone.
    pub fn forget(&self, id: &str) {
        let _ = fs::remove_file(self.file(id));
    }

    fn file(&self, id: &str) -> PathBuf {
        self.0.join(id.replace(|c: char| !c.is_ascii_alphanumeric(), "-"))
    }
}
