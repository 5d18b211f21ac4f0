//! What confines a container and depends on this machine: profiles of seccomp and AppArmor, and how many processes it may have.

use std::path::Path;
use std::sync::atomic::Ordering;

use bollard::models::HostConfig;

use crate::kubelet::action::{Profile, SecuritySpec};

use super::Engine;
use super::error::Error;
use super::volumes::{failed, is_plain};

impl Engine {
    /// Adds it to what a container is made with. Fails if a profile of the host is asked for that cannot be enforced.
    pub(super) async fn confine(&self, security: &SecuritySpec, host: &mut HostConfig) -> Result<(), Error> {
        host.pids_limit = self.config.most_processes.map(i64::from);
        let seccomp = match &security.seccomp {
            Profile::Runtime => None,
            Profile::Unconfined => Some("unconfined".to_owned()),
            Profile::Named(name) => Some(self.seccomp_profile(name).await?),
        };
        let apparmor = match (&security.apparmor, self.apparmor.load(Ordering::Relaxed)) {
            (Profile::Runtime, _) | (Profile::Unconfined, false) => None,
            (Profile::Unconfined, true) => Some("unconfined"),
            (Profile::Named(name), true) => Some(name.as_str()),
            // Docker would run it without, and say nothing.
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

    /// Reads a profile: the daemon takes its text, not its path.
    async fn seccomp_profile(&self, name: &str) -> Result<String, Error> {
        if !is_plain(Path::new(name)) {
            return Err(Error::Files(format!("seccomp profile {name:?} must be a path below the folder of profiles")));
        }
        let path = self.config.folder.join("seccomp").join(name);
        let text = tokio::fs::read_to_string(&path).await.map_err(failed("load seccomp profile", &path))?;
        let profile: serde_json::Value = serde_json::from_str(text.trim_start_matches('\u{feff}'))
            .map_err(|error| Error::Files(format!("cannot load seccomp profile {}: {error}", path.display())))?;
        Ok(profile.to_string())
    }
}
