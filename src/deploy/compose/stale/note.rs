//! The text file beside a folder whose data now lives in a claim.
//!
//! It lies beside the original so that the original's name and contents stay, and it moves with the project's folder.

use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use skein_compose::Files as _;

use super::super::source::Disk;

const SUFFIX: &str = ".STALE.txt";
/// The first line, which tells a note from a file of the user's.
const HEADING: &str = "Skein: the app no longer uses the file or folder beside this note.";
const PROJECT: &str = "project: ";
const CLAIM: &str = "volume: ";
const MAX_BYTES: usize = 4 << 10;

const EXPLANATION: &str = "\
It was copied into a volume, and the app reads and writes only there. What the
app has written since is missing here, so do not back this up, move it to another
disk, or start Docker on it.

  agent compose up -d     sends the files that you edit here; so does `restart`,
                          but a reload inside the container does not
  agent compose cp        copies the present data out of a service
  agent compose eject     puts the present data back here, for Docker
";

const EXPLANATION_IF_ONLY_READ: &str = "\
It was copied into a volume, and the app reads that copy. Go on editing here, and
then run `agent compose up -d` or `agent compose restart`, which send your edits.
A reload inside the container does not see them before that.
";

/// The place of the live data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Note {
    /// The project's name.
    pub project: String,
    /// The claim's name, unless the app only reads it, so that the original misses no writes.
    pub claim: Option<String>,
}

/// Returns the path of the note for `original`.
pub fn path(original: &Path) -> PathBuf {
    let mut name = original.file_name().unwrap_or_default().to_owned();
    name.push(SUFFIX);
    original.with_file_name(name)
}

/// Returns the note beside `original`, if there is a readable one.
pub fn read(original: &Path) -> Option<Note> {
    let path = path(original);
    // Opening a pipe would block.
    fs::symlink_metadata(&path).ok().filter(fs::Metadata::is_file)?;
    let text = String::from_utf8(Disk.read(&path, MAX_BYTES).ok()?).ok().filter(|text| text.starts_with(HEADING))?;
    let field = |label: &str| text.lines().find_map(|line| line.strip_prefix(label)).map(str::to_owned);
    Some(Note { project: field(PROJECT).unwrap_or_default(), claim: field(CLAIM) })
}

/// Puts a note beside `original`, in the place of an earlier one.
///
/// # Errors
/// Fails if the directory is not writable, or anything else has the note's name.
pub fn write(original: &Path, note: &Note) -> io::Result<()> {
    remove(original)?;
    let Note { project, claim } = note;
    let text = match claim {
        Some(claim) => format!("{HEADING}\n\n{EXPLANATION}\n{PROJECT}{project}\n{CLAIM}{claim}\n"),
        None => format!("{HEADING}\n\n{EXPLANATION_IF_ONLY_READ}\n{PROJECT}{project}\n"),
    };
    fs::File::create_new(path(original))?.write_all(text.as_bytes())
}

/// Removes the note beside `original`, if there is one. Another file of that name stays.
///
/// # Errors
/// Fails if the directory is not writable.
pub fn remove(original: &Path) -> io::Result<()> {
    read(original).map_or(Ok(()), |_| fs::remove_file(path(original)))
}
