//! Displaced files: data that only this node held when it rejoined after too long, saved for the user to review.

use std::fs::File;
use std::path::PathBuf;

use skein_host::replace_file;

/// Writes displaced files and retries failed writes.
pub struct DisplacedFiles {
    dir: PathBuf,
    waiting: Vec<(String, Vec<u8>)>,
}

impl DisplacedFiles {
    /// Creates a writer for the given data directory.
    pub fn new(dir: PathBuf) -> Self {
        Self { dir, waiting: Vec::new() }
    }

    /// Writes a file durably, or queues it until the disk is writable.
    pub fn save(&mut self, name: String, text: Vec<u8>) {
        self.waiting.push((name, text));
        self.retry();
    }

    /// Retries the queued writes.
    pub fn retry(&mut self) {
        let dir = &self.dir;
        self.waiting.retain(|(name, text)| {
            let path = dir.join(name);
            let saved = replace_file(&path, text).and_then(|()| File::open(&path)?.sync_all());
            let saved = saved.and_then(|()| File::open(dir)?.sync_all());
            match &saved {
                Ok(()) => tracing::warn!(file = name, "saved data that only this node held"),
                Err(error) => {
                    tracing::error!(file = name, %error, "failed to save data that only this node held; will retry");
                }
            }
            saved.is_err()
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retries_failed_writes() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut displaced_files = DisplacedFiles::new(dir.path().join("later"));
        displaced_files.save("displaced-1.json".into(), b"{}".to_vec());
        assert_eq!(displaced_files.waiting.len(), 1);
        std::fs::create_dir(dir.path().join("later")).expect("a directory");
        displaced_files.retry();
        assert_eq!(displaced_files.waiting.len(), 0);
        assert_eq!(std::fs::read(dir.path().join("later/displaced-1.json")).expect("a file"), b"{}");
    }
}
