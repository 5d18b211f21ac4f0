//! Spares the frozen pass the folders in which nothing has happened since the pass before.
//!
//! Most of a pass goes into asking the index about each file. So the pass before leaves a sum for each folder that the index knows
//! exactly: of the names in it and their stamps. While the writers are frozen all cores work those sums out again, which needs no
//! index. Every file is still looked at; notifications of the kernel would be quicker, but miss what is written through a mapping.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, Metadata};
use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::os::unix::ffi::OsStrExt as _;

use cap_std::fs::Dir;

use skein_io::safe_fs;

use super::cores;
use super::item::Stamp;

/// How much memory the sums may take. Folders beyond that are compared with the index.
const MOST_BYTES: usize = 4 << 20;
/// What a folder takes beside its path.
const EACH: usize = 64;

/// Folders in which a pass would find nothing to do, each with the paths of the folders in it, in order.
pub type Unchanged = BTreeMap<Vec<u8>, Vec<Vec<u8>>>;

/// The sums that a pass leaves.
#[derive(Default)]
pub struct Calm {
    /// Drawn anew for each pass, so that nobody can make two sums equal on purpose.
    key: RandomState,
    sums: Vec<(Vec<u8>, u64)>,
    bytes: usize,
}

impl Calm {
    /// Adds a name to its folder's sum; the folder itself is `.`. The order does not matter.
    pub fn add(&self, sum: u64, name: &[u8], found: &Metadata) -> u64 {
        // A folder within has a sum of its own.
        let state = (name == b"." || !found.is_dir()).then(|| (Stamp::of(found), found.len()));
        sum.wrapping_add(self.key.hash_one((name, state)))
    }

    /// Keeps the sum of a folder.
    pub fn keep(&mut self, path: &[u8], sum: u64) {
        self.bytes += path.len() + EACH;
        if self.bytes <= MOST_BYTES {
            self.sums.push((path.to_vec(), sum));
        }
    }

    /// Finds those that have the same sum now. One that cannot be read is left to the pass, which says why.
    pub fn unchanged(&self, root: &Dir) -> Unchanged {
        let found = cores::map(&self.sums, &mut vec![(); cores::count()], |(path, was), ()| {
            self.look(root, path).ok().filter(|(is, _)| is == was).map(|(_, within)| (path.clone(), within))
        });
        found.into_iter().flatten().collect()
    }

    fn look(&self, root: &Dir, path: &[u8]) -> io::Result<(u64, Vec<Vec<u8>>)> {
        let folder = root.open_dir(OsStr::from_bytes(path))?;
        let place = safe_fs::itself(&folder);
        let (mut sum, mut within) = (self.add(0, b".", &fs::metadata(&place)?), Vec::new());
        for entry in fs::read_dir(&place)? {
            let entry = entry?;
            let (name, found) = (entry.file_name(), entry.metadata()?);
            sum = self.add(sum, name.as_bytes(), &found);
            if found.is_dir() {
                within.push([path, b"/", name.as_bytes()].concat());
            }
        }
        within.sort();
        Ok((sum, within))
    }
}
