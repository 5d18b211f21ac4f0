//! Measures each pod's memory and disk usage. Anything unmeasurable counts as zero, so that no pod is evicted on a
//! guess.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use walkdir::WalkDir;
use walkdir::os::unix::MetadataExt;

use skein_base::order::IntoMap as _;
use skein_kubelet::action::{PodRef, labels};
use skein_kubelet::gauges::{DiskUsage, PodUsage};

use super::client::label_of;
use super::container::is_running;
use super::error::Error;
use super::{Engine, blocking, log_copy, usage};

/// Measures the memory usage of pods.
pub async fn memory(engine: &Engine, pods: Vec<PodRef>) -> PodUsage {
    let used = usage::memory_by_pod(engine).await;
    PodUsage::Memory(
        pods.into_iter().filter_map(|pod| Some((pod.uid, *used.get(&(pod.namespace, pod.name))?))).into_map(),
    )
}

/// Measures the disk usage of pods, one at a time.
pub async fn disk(engine: &Engine, pods: Vec<PodRef>) -> PodUsage {
    let mut all = BTreeMap::new();
    for pod in pods {
        let dir = engine.dir(pod.uid).volumes();
        let volumes = blocking(move || Ok(volume_sizes(&dir))).await.unwrap_or_default();
        all.insert(pod.uid, DiskUsage { volumes, containers: container_sizes(engine, &pod).await.unwrap_or_default() });
    }
    PodUsage::Disk(all)
}

async fn container_sizes(engine: &Engine, pod: &PodRef) -> Result<BTreeMap<String, u64>, Error> {
    let (client, mut sizes) = (engine.client()?, BTreeMap::new());
    for id in client.list(&engine.labels_of(pod)).await?.into_iter().filter_map(|container| container.id) {
        let found = client.inspect_with_size(&id).await?;
        let Some(name) = label_of(&found, labels::CONTAINER_NAME).filter(|_| is_running(&found)) else { continue };
        let log = found.log_path.as_ref().filter(|path| !path.is_empty());
        let log = log.map_or_else(|| log_copy::local_log(&engine.docker_root(), &id), PathBuf::from);
        let logged: u64 = [log_copy::rotated(&log), log].iter().flat_map(fs::metadata).map(|log| log.len()).sum();
        sizes.insert(
            name.to_owned(),
            logged + found.size_rw.and_then(|size| u64::try_from(size).ok()).unwrap_or_default(),
        );
    }
    Ok(sizes)
}

/// Sums the disk usage of each subdirectory, staying on one file system. Symlinks are not followed, so host paths do
/// not count.
fn volume_sizes(dir: &Path) -> BTreeMap<String, u64> {
    let (mut sizes, mut linked, mut volume) = (BTreeMap::new(), BTreeSet::new(), String::new());
    for entry in WalkDir::new(dir).min_depth(1).same_file_system(true).into_iter().flatten() {
        if entry.depth() == 1 {
            volume = entry.file_name().to_string_lossy().into_owned();
        } else if let Ok(file) = entry.metadata()
            && (file.is_dir() || file.nlink() == 1 || linked.insert(file.ino()))
        {
            *sizes.entry(volume.clone()).or_default() += file.blocks() * 512;
        }
    }
    sizes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_allocated_blocks_once() {
        let dir = tempfile::tempdir().unwrap();
        let at = |path: &str| dir.path().join(path);
        fs::create_dir(at("data")).unwrap();
        fs::write(at("data/file"), vec![1; 1 << 20]).unwrap();
        fs::hard_link(at("data/file"), at("data/same")).unwrap();
        fs::File::create(at("data/sparse")).unwrap().set_len(1 << 30).unwrap();
        std::os::unix::fs::symlink(at("data"), at("host")).unwrap();
        assert_eq!(volume_sizes(dir.path()), [("data".to_owned(), 1 << 20)].into());
    }
}
