//! Reads the folder of static pods, and writes what `kubelet::static_pods` makes of it.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio_util::sync::CancellationToken;

use skein_handle::Handle;
use skein_kubelet::static_pods::{self, Manifests};
use skein_node::classify;
use skein_object::{Key, kinds};
use skein_state::store::{Change, MAX_OBJECT_BYTES};

/// How often the folder is looked at.
const LOOK: Duration = Duration::from_secs(2);

/// Keeps the static pods of a node until `shutdown`. Without a folder it has none.
pub async fn keep(handle: Handle, node: String, folder: Option<PathBuf>, shutdown: CancellationToken) {
    let mut told = BTreeMap::new();
    while shutdown.run_until_cancelled(tokio::time::sleep(LOOK)).await.is_some() {
        let troubles = match folder.clone() {
            None => carry_out(&handle, &node, Manifests::new()).await,
            Some(folder) => {
                let (name, place) = (node.clone(), folder.display().to_string());
                match tokio::task::spawn_blocking(move || read_all(&name, &folder)).await {
                    Ok(Ok(manifests)) => carry_out(&handle, &node, manifests).await,
                    // Its disk may be late: what runs goes on.
                    Ok(Err(error)) => [(place, error.to_string())].into(),
                    Err(_) => continue,
                }
            }
        };
        for (file, why) in troubles.iter().filter(|(file, why)| told.get(*file) != Some(*why)) {
            tracing::warn!(?file, ?why, "no static pod is made of it");
        }
        told = troubles;
    }
}

/// Returns what is wrong with which file.
async fn carry_out(handle: &Handle, node: &str, manifests: Manifests) -> BTreeMap<String, String> {
    let view = handle.snapshot();
    let node = view.get(&Key::cluster(&kinds::NODE, node));
    let changes = node.map(|node| static_pods::plan(&view, node, &manifests)).unwrap_or_default();
    let mut troubles: BTreeMap<_, _> =
        manifests.into_iter().filter_map(|(file, read)| Some((file, read.err()?))).collect();
    for (file, mut change) in changes {
        let done = async {
            if let Change::Create { object, .. } = &mut change {
                classify(&view, object)?;
            }
            handle.commit(change, false).await.map_err(|refused| refused.to_string())
        };
        troubles.extend(done.await.err().map(|why| (file, why)));
    }
    troubles
}

/// Reads all manifests. What editors and package managers leave beside them is none.
fn read_all(node: &str, folder: &Path) -> io::Result<Manifests> {
    let mut manifests = Manifests::new();
    for entry in std::fs::read_dir(folder)? {
        let path = entry?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let is_manifest = [".yaml", ".yml", ".json"].iter().any(|end| name.to_lowercase().ends_with(end));
        if is_manifest && !name.starts_with('.') && path.is_file() {
            let pod =
                read(&path).map_err(|error| error.to_string()).and_then(|text| static_pods::read(node, &name, &text));
            manifests.insert(name, pod);
        }
    }
    Ok(manifests)
}

fn read(path: &Path) -> io::Result<Vec<u8>> {
    let mut text = Vec::new();
    if std::fs::File::open(path)?.take(MAX_OBJECT_BYTES as u64 + 1).read_to_end(&mut text)? > MAX_OBJECT_BYTES {
        return Err(io::Error::other(format!("it has more than {MAX_OBJECT_BYTES} bytes")));
    }
    Ok(text)
}
