//! Small files as the data of a ConfigMap or a Secret.

use std::io;
use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use crate::convert::context::Context;
use crate::convert::names::digest;
use crate::files::{FileKind, Files};

/// The most bytes in a bundle. With its encoding and metadata, the object stays under Kubernetes' 1 MiB.
pub const MAX_BUNDLE_BYTES: usize = 700 << 10;
/// The most bytes in the bundles of a project's bind mounts, and in those of its secrets and configs.
const MAX_TOTAL_BYTES: usize = 32 << 20;
/// The most files and directories in a bundle.
const MAX_BUNDLE_ENTRIES: usize = 256;
/// The endings of the names of files that hold credentials.
const PRIVATE_SUFFIXES: [&str; 6] = [".env", ".key", ".p12", ".pem", ".pfx", "htpasswd"];

/// One file, or the files of a directory.
#[derive(Clone, Debug)]
pub struct Bundle {
    /// The files.
    pub files: Vec<File>,
    /// Whether it is a directory.
    pub is_directory: bool,
}

/// A file of a bundle.
#[derive(Clone, Debug)]
pub struct File {
    /// Its path in the bundle.
    pub path: String,
    /// Its contents.
    pub bytes: Vec<u8>,
    /// Its permission bits.
    pub mode: u32,
}

/// A bundle's object, as a pod refers to it.
#[derive(Clone, Debug)]
pub struct Stored {
    /// The object's name.
    pub name: String,
    /// Whether the object is a Secret.
    pub is_secret: bool,
    /// The key, the path and the mode of each file.
    pub items: Vec<(String, String, u32)>,
    /// Whether the files form a directory.
    pub is_directory: bool,
    /// A digest of the contents.
    pub digest: String,
}

/// The bytes in the bundles so far.
#[derive(Default)]
pub struct Budget(usize);

impl Budget {
    /// Counts `bundle`, and fails past the limit.
    pub fn take(&mut self, bundle: &Bundle) -> Result<(), String> {
        self.0 += bundle.files.iter().map(|file| file.bytes.len()).sum::<usize>();
        if self.0 > MAX_TOTAL_BYTES {
            return Err(format!("the project's ConfigMaps and Secrets exceed {} MiB", MAX_TOTAL_BYTES >> 20));
        }
        Ok(())
    }
}

impl Bundle {
    /// Returns a bundle of one file.
    pub fn of(name: &str, bytes: Vec<u8>) -> Self {
        Self { files: vec![File { path: key(name), bytes, mode: 0o444 }], is_directory: false }
    }

    /// Reads a file or a directory. It fails with `FileTooLarge` past the limits.
    pub fn read(files: &dyn Files, root: &Path) -> io::Result<Self> {
        let mut bundle = Self { files: Vec::new(), is_directory: files.metadata(root)?.kind == FileKind::Directory };
        let (mut pending, mut entries, mut room) = (vec![root.to_owned()], 0, MAX_BUNDLE_BYTES);
        while let Some(path) = pending.pop() {
            let metadata = files.metadata(&path)?;
            let inner = path.strip_prefix(root).ok().and_then(Path::to_str).filter(|inner| !inner.starts_with(".."));
            match (metadata.kind, inner) {
                (FileKind::Directory, _) => pending.extend(files.list(&path)?.into_iter().rev()),
                (FileKind::File, Some(inner)) => {
                    let bytes = files.read(&path, room)?;
                    room = room.saturating_sub(bytes.len());
                    let path = if bundle.is_directory { inner.to_owned() } else { key(&file_name(root)) };
                    bundle.files.push(File { path, bytes, mode: metadata.mode & 0o777 });
                }
                _ => return Err(io::Error::new(io::ErrorKind::Unsupported, "it is not a regular file")),
            }
            entries += 1;
            if entries + pending.len() > MAX_BUNDLE_ENTRIES {
                return Err(io::ErrorKind::FileTooLarge.into());
            }
        }
        Ok(bundle)
    }

    /// Whether it has contents, and all are text.
    pub fn is_text(&self) -> bool {
        self.files.iter().any(|file| !file.bytes.is_empty()) && self.files.iter().all(|file| text(file).is_some())
    }

    /// Whether a file is hidden from other users, or is named like a credential.
    pub fn is_private(&self) -> bool {
        let is_credential = |file: &File| PRIVATE_SUFFIXES.iter().any(|suffix| file.path.ends_with(suffix));
        self.files.iter().any(|file| file.mode & 0o004 == 0 || is_credential(file))
    }

    /// Returns the bundle's object, and the way to refer to it.
    pub fn store(&self, cx: &Context<'_>, name: &str, is_secret: bool) -> (Value, Stored) {
        let mut object = cx.object("v1", if is_secret { "Secret" } else { "ConfigMap" }, name, None);
        let mut items = Vec::new();
        for file in &self.files {
            let key = key(&file.path);
            match text(file).filter(|_| !is_secret) {
                Some(text) => object["data"][&key] = text.into(),
                None => {
                    object[if is_secret { "data" } else { "binaryData" }][&key] = STANDARD.encode(&file.bytes).into();
                }
            }
            items.push((key, file.path.clone(), file.mode));
        }
        let digest = digest(object.to_string().as_bytes(), 32);
        (object, Stored { name: name.to_owned(), is_secret, items, is_directory: self.is_directory, digest })
    }
}

impl Stored {
    /// Returns the source of a pod's volume. `mode` maps each file's own mode to the one that it is to have.
    pub fn volume(&self, mode: &dyn Fn(u32) -> u32) -> Value {
        let item = |(key, path, own): &(String, String, u32)| json!({ "key": key, "path": path, "mode": mode(*own) });
        let (kind, field) = if self.is_secret { ("secret", "secretName") } else { ("configMap", "name") };
        json!({ kind: { field: self.name, "items": Value::Array(self.items.iter().map(item).collect()) } })
    }
}

/// Returns the last part of `path`.
pub fn file_name(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

/// Returns the contents if they are text that JSON does not inflate.
fn text(file: &File) -> Option<&str> {
    std::str::from_utf8(&file.bytes)
        .ok()
        .filter(|text| !text.contains(|c: char| c.is_control() && !"\t\r\n".contains(c)))
}

/// Returns a valid key for `path`, which is the path itself if possible.
pub fn key(path: &str) -> String {
    let is_valid = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    if path.chars().all(is_valid) && !path.starts_with("..") && path != "." && (1..=200).contains(&path.len()) {
        return path.to_owned();
    }
    let plain: String = path.chars().take(100).map(|c| if is_valid(c) { c } else { '_' }).collect();
    format!("{}-{plain}", digest(path.as_bytes(), 8))
}
