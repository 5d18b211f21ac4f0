//! Fills an empty volume with what the image has at its mount path, as Docker does for a named volume.
//!
//! Docker makes the copy, when a container is created that is never started. It writes to a private directory, not to
//! the volume: another container could swap a directory there for a symlink, and Docker would follow it on the host.

use std::fs::{self, File, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown, lchown, symlink};
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use bollard::models::{
    ContainerCreateBody, HostConfig, Mount, MountType, MountVolumeOptions, MountVolumeOptionsDriverConfig,
};
use nix::unistd::{getegid, geteuid};

use skein_io::safe_fs::{create_and_open, fd_path};
use skein_kubelet::action::{ContainerSpec, PodEvent, PodRef, labels};
use skein_object::cause::kubelet::VOLUME_NOT_SEEDED;

use super::client::Client;
use super::error::Error;
use super::paths::failed;
use super::{Engine, blocking, images, lock, podman, volumes};

/// The mode of a new staging directory. It stays if the image has nothing at the mount path.
const UNTOUCHED: u32 = 0o1_000;

/// Keeps two pods from filling a shared volume at once.
static FILLING: Mutex<()> = Mutex::new(());

/// An empty volume, and the directory into which Docker copies its contents.
struct Seed {
    volume: PathBuf,
    staging: PathBuf,
    mount_path: String,
}

impl Engine {
    /// Fills the empty volumes among the `mounts` that the container's option `seed` names.
    pub(super) async fn seed(
        &self,
        client: &Client,
        pod: &PodRef,
        spec: &ContainerSpec,
        mounts: &[Mount],
    ) -> Result<(), Error> {
        let seeds = self.seeds(pod, spec, mounts);
        if seeds.is_empty() {
            return Ok(());
        }
        let seeds = blocking(move || prepare(seeds)).await?;
        if seeds.is_empty() {
            return Ok(());
        }
        if client.is_podman {
            let paths: Vec<_> = seeds.iter().map(|seed| &seed.mount_path).collect();
            let error = podman::unsupported(&format!("copying the image's files into the empty volumes at {paths:?}"));
            self.report(pod, PodEvent::Warning { reason: VOLUME_NOT_SEEDED, message: error.to_string() }).await;
            return Ok(());
        }
        let name = format!("skein_seed_{}_{}", spec.name, pod.uid);
        // An interrupted attempt may have left the container.
        client.remove(&name).await?;
        self.create_if_allowed(client, pod, &name, helper(images::source(self, client, spec).await?, &seeds)).await?;
        client.remove(&name).await?;
        let _thawed = self.freeze_lock.read().await;
        blocking(move || seeds.iter().try_for_each(finish)).await
    }

    /// Lists the mounts to fill if they are empty. Host paths and foreign storage never get files that root owns.
    fn seeds(&self, pod: &PodRef, spec: &ContainerSpec, mounts: &[Mount]) -> Vec<Seed> {
        let dir = self.dir(pod.uid);
        let is_named = |path: &str| {
            let mut named = spec.options.items("seed").filter_map(|named| named.as_str());
            named.any(|named| Path::new("/").join(named) == Path::new(path))
        };
        let wanted = spec.mounts.iter().zip(mounts).enumerate();
        let wanted = wanted.filter(|(_, (given, _))| is_named(&given.path) && dir.is_managed(&given.volume));
        let seeds = wanted.map(|(index, (given, mount))| Seed {
            volume: mount.source.clone().unwrap_or_default().into(),
            staging: dir.sub_paths(&spec.name).join(format!("seed-{index}")),
            mount_path: given.path.clone(),
        });
        seeds.collect()
    }
}

/// Keeps the seeds whose volume is empty, and creates their staging directories.
fn prepare(mut seeds: Vec<Seed>) -> Result<Vec<Seed>, Error> {
    seeds.retain(|seed| is_empty(&seed.volume));
    for Seed { staging, .. } in &seeds {
        volumes::delete(staging)?;
        fs::create_dir_all(staging).map_err(failed("create", staging))?;
        fs::set_permissions(staging, Permissions::from_mode(UNTOUCHED)).map_err(failed("create", staging))?;
    }
    Ok(seeds)
}

fn is_empty(dir: &Path) -> bool {
    fs::read_dir(dir).is_ok_and(|mut entries| entries.next().is_none())
}

/// Builds the container whose creation makes Docker fill the staging directories.
fn helper(image: String, seeds: &[Seed]) -> ContainerCreateBody {
    let mounts = seeds.iter().map(|seed| {
        let device = seed.staging.display().to_string();
        let options = [("type", "none"), ("o", "bind"), ("device", &device)];
        let options = Some(options.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect());
        let driver_config = Some(MountVolumeOptionsDriverConfig { name: Some("local".into()), options });
        Mount {
            typ: Some(MountType::VOLUME),
            target: Some(seed.mount_path.clone()),
            volume_options: Some(MountVolumeOptions { driver_config, ..Default::default() }),
            ..Default::default()
        }
    });
    let host = HostConfig { mounts: Some(mounts.collect()), network_mode: Some("none".into()), ..Default::default() };
    let entrypoint = Some(vec!["/never-started".into()]);
    // With the image's own value, this could pass for a container of any pod.
    let labels = Some([(labels::NODE.into(), String::new())].into());
    ContainerCreateBody { image: Some(image), entrypoint, labels, host_config: Some(host), ..Default::default() }
}

fn finish(seed: &Seed) -> Result<(), Error> {
    let filled = fill(&seed.staging, &seed.volume);
    volumes::delete(&seed.staging)?;
    filled.map_err(failed("copy the image's files into the volume at", Path::new(&seed.mount_path)))
}

/// Moves the contents of `staging` to `volume` if that is still empty. A failure leaves it empty.
fn fill(staging: &Path, volume: &Path) -> io::Result<()> {
    let _filling = lock(&FILLING);
    let root = fs::metadata(staging)?;
    if root.mode() & 0o7777 == UNTOUCHED || !is_empty(volume) {
        return Ok(());
    }
    let opened = File::open(volume)?;
    let names = fs::read_dir(staging)?.map(|entry| Ok(entry?.file_name())).collect::<io::Result<Vec<_>>>()?;
    for (done, name) in names.iter().enumerate() {
        let (from, to) = (staging.join(name), fd_path(&opened).join(name));
        if let Err(error) = fs::rename(&from, &to).or_else(|_| copy(&from, &to)) {
            for written in names[..=done].iter().map(|name| fd_path(&opened).join(name)) {
                let _ = fs::remove_file(&written).or_else(|_| fs::remove_dir_all(&written));
            }
            return Err(error);
        }
    }
    // Compose creates all containers before it starts any, so a service's `chown` or `chmod` comes after every copy.
    // A `chmod 777` leaves no trace, so it survives only a directory that has nothing to pass on.
    let is_plain = names.is_empty() && is_ours(&root, 0o755);
    let own = opened.metadata()?;
    if is_ours(&own, 0o755) || is_ours(&own, 0o777) && !is_plain { set_attributes(&opened, &root) } else { Ok(()) }
}

/// Returns whether a directory has the agent's user and group, and these permissions.
fn is_ours(dir: &Metadata, mode: u32) -> bool {
    (dir.uid(), dir.gid(), dir.mode() & 0o777) == (geteuid().as_raw(), getegid().as_raw(), mode)
}

/// Copies a tree to another file system. Only the last component of `to` may be under a container's control, and it is
/// never followed.
fn copy(from: &Path, to: &Path) -> io::Result<()> {
    let found = fs::symlink_metadata(from)?;
    if found.is_symlink() {
        symlink(fs::read_link(from)?, to)?;
        lchown(to, Some(found.uid()), Some(found.gid()))
    } else if found.is_dir() {
        let dir = create_and_open(to)?;
        for entry in fs::read_dir(from)?.collect::<io::Result<Vec<_>>>()? {
            copy(&entry.path(), &fd_path(&dir).join(entry.file_name()))?;
        }
        set_attributes(&dir, &found)
    } else if found.is_file() {
        let mut file = File::create_new(to)?;
        io::copy(&mut File::open(from)?, &mut file)?;
        set_attributes(&file, &found)
    } else {
        Ok(())
    }
}

fn set_attributes(file: &File, like: &Metadata) -> io::Result<()> {
    fchown(file, Some(like.uid()), Some(like.gid()))?;
    file.set_permissions(like.permissions())?;
    file.set_modified(like.modified()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mode(path: &Path) -> u32 {
        path.metadata().unwrap().mode() & 0o7777
    }

    #[test]
    fn only_an_empty_volume_is_filled() {
        let tmp = tempfile::tempdir().unwrap();
        let [staging, volume] = ["staging", "volume"].map(|name| tmp.path().join(name));
        fs::create_dir(&volume).unwrap();
        fs::set_permissions(&volume, Permissions::from_mode(0o777)).unwrap();
        for (text, bits) in [("first", 0o750), ("second", 0o700)] {
            fs::create_dir_all(staging.join("dir")).unwrap();
            fs::write(staging.join("dir/file"), text).unwrap();
            fs::set_permissions(&staging, Permissions::from_mode(bits)).unwrap();
            fill(&staging, &volume).unwrap();
            assert_eq!((fs::read_to_string(volume.join("dir/file")).unwrap(), mode(&volume)), ("first".into(), 0o750));
        }
    }

    #[test]
    fn a_mode_that_a_container_has_set_stays() {
        for (own, of_image, expected) in
            [(0o777, 0o750, 0o750), (0o755, 0o750, 0o750), (0o770, 0o750, 0o770), (0o777, 0o755, 0o777)]
        {
            let [volume, staging] = [own, of_image].map(|bits| {
                let dir = tempfile::tempdir().unwrap();
                fs::set_permissions(&dir, Permissions::from_mode(bits)).unwrap();
                dir
            });
            fill(staging.path(), volume.path()).unwrap();
            assert_eq!(mode(volume.path()), expected);
        }
    }

    #[test]
    fn a_copy_keeps_modes_and_links_and_follows_no_symlink() {
        let tmp = tempfile::tempdir().unwrap();
        let at = |path: &str| tmp.path().join(path);
        fs::create_dir_all(at("from/dir")).unwrap();
        fs::write(at("from/dir/file"), "x").unwrap();
        fs::set_permissions(at("from/dir/file"), Permissions::from_mode(0o640)).unwrap();
        symlink("dir/file", at("from/link")).unwrap();
        copy(&at("from"), &at("to")).unwrap();
        assert_eq!((mode(&at("to/link")), at("to/link").is_symlink()), (0o640, true));

        fs::create_dir(at("outside")).unwrap();
        symlink(at("outside"), at("swapped")).unwrap();
        assert!(copy(&at("from"), &at("swapped")).is_err() && is_empty(&at("outside")));
    }
}
