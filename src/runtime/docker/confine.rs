//! Host-dependent container confinement: seccomp and AppArmor profiles, SELinux labels and the PID limit.

use std::path::Path;
use std::sync::atomic::Ordering;

use bollard::models::{HostConfig, Mount};

use skein_kubelet::action::{ContainerSpec, PodRef, Profile, SecuritySpec};

use super::Engine;
use super::client::Client;
use super::error::Error;
use super::paths::{failed, is_plain};

impl Engine {
    /// Adds the confinement to a container's host configuration. Fails if a requested host profile cannot be enforced.
    pub(super) async fn confine(
        &self,
        client: &Client,
        security: &SecuritySpec,
        host: &mut HostConfig,
    ) -> Result<(), Error> {
        host.pids_limit = self.config.pids_limit.map(i64::from);
        let seccomp = match &security.seccomp {
            Profile::Runtime => None,
            Profile::Unconfined => Some("unconfined".to_owned()),
            Profile::Named(name) => Some(self.seccomp_profile(client, name).await?),
        };
        let apparmor = match (&security.apparmor, self.apparmor.load(Ordering::Relaxed)) {
            (Profile::Runtime, _) | (Profile::Unconfined, false) => None,
            (Profile::Unconfined, true) => Some("unconfined"),
            (Profile::Named(name), true) => Some(name.as_str()),
            // Docker would silently run the container without the profile.
            (Profile::Named(name), false) => {
                return Err(Error::Files(format!(
                    "cannot enforce profile {name:?}: AppArmor is not enabled on the host"
                )));
            }
        };
        let options = host.security_opt.get_or_insert_default();
        options.extend(seccomp.map(|profile| format!("seccomp={profile}")));
        options.extend(apparmor.map(|profile| format!("apparmor={profile}")));
        Ok(())
    }

    /// Under SELinux, moves the pod's own files out of `mounts` and returns them as binds, because Docker relabels only
    /// binds. Host files are never relabelled, since that could make the host unbootable.
    pub(super) fn relabel(
        &self,
        pod: &PodRef,
        spec: &ContainerSpec,
        mut mounts: Vec<Mount>,
    ) -> (Vec<Mount>, Vec<String>) {
        let (dir, mut binds) = (self.dir(pod.uid), Vec::new());
        if self.selinux.load(Ordering::Relaxed) {
            mounts.retain(|mount| {
                let volume = spec.mounts.iter().find(|given| Some(&given.path) == mount.target.as_ref());
                let bind = shared_bind(mount).filter(|_| volume.is_none_or(|given| dir.is_managed(&given.volume)));
                bind.map(|bind| binds.push(bind)).is_none()
            });
        }
        (mounts, binds)
    }

    /// Reads a seccomp profile. Docker takes its contents, and Podman its path.
    async fn seccomp_profile(&self, client: &Client, name: &str) -> Result<String, Error> {
        if !is_plain(Path::new(name)) {
            return Err(Error::Files(format!(
                "seccomp profile {name:?} must be a relative path inside the seccomp profile directory"
            )));
        }
        let path = self.config.dir.join("seccomp").join(name);
        let text = tokio::fs::read_to_string(&path).await.map_err(failed("load seccomp profile", &path))?;
        let profile: serde_json::Value = serde_json::from_str(text.trim_start_matches('\u{feff}'))
            .map_err(|error| Error::Files(format!("failed to load seccomp profile {}: {error}", path.display())))?;
        Ok(if client.is_podman { path.display().to_string() } else { profile.to_string() })
    }
}

/// Formats a mount as a bind with the shared SELinux label (`z`); `None` if it cannot be expressed as one.
fn shared_bind(mount: &Mount) -> Option<String> {
    let (source, target) = (mount.source.as_ref()?, mount.target.as_ref()?);
    let mode = if mount.read_only == Some(true) { "ro" } else { "rw" };
    let is_plain = mount.bind_options.is_none() && !source.contains(':') && !target.contains(':');
    is_plain.then(|| format!("{source}:{target}:{mode},z"))
}

#[cfg(test)]
mod tests {
    use super::super::body::bind;
    use super::*;

    #[test]
    fn user_path_cannot_inject_bind_options() {
        assert_eq!(shared_bind(&bind("/d/v".as_ref(), "/data", true)).unwrap(), "/d/v:/data:ro,z");
        assert_eq!(shared_bind(&bind("/d/v".as_ref(), "/data:rw", true)), None);
    }
}
