//! The start gate: a program of a few kB (`pause/gate.c`) that delays a container's command until its network is ready.
//!
//! Docker cannot start a container in a network namespace that no other container holds, and has no step between
//! creating a namespace and running the command. So the gate is the entrypoint:
//!
//! 1. It connects to the agent's socket and waits for the end of the stream.
//! 2. The agent sets up the network, deletes the socket's file and ends the stream.
//! 3. If the file is gone, the gate executes the command, which closes the connection. If that fails, it sends a byte.
//!
//! The deletion is the commit point. Whenever the agent dies, the file shows whether the command was allowed to run.
//!
//! A power failure can undo that deletion, though. So a second file, the *marker*, is deleted and synced before it. If
//! the marker exists, even after a reboot, the command has never run.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bollard::models::{ContainerCreateBody, ContainerInspectResponse, ImageConfig};
use nix::errno::Errno;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};
use tokio::time::timeout;

use skein_io::safe_fs;
use skein_kubelet::action::{ContainerSpec, Profile};

use super::error::Error;
use super::paths::failed;
use super::{blocking, body};

const PROGRAM: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/gate"));
/// The gate's directory in the container. `/dev` is a tmpfs, so the root file system gets no mount point.
const MOUNT_POINT: &str = "/dev/.skein";
const SOCKET: &str = "socket";
const MARKER: &str = "unopened";
/// Time for the gate to connect after Docker has started it, and to execute the command.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns whether a container behaves the same behind the gate and in namespaces of its own.
pub fn suits(spec: &ContainerSpec) -> bool {
    let security = &spec.security;
    // The gate of a user other than root has no capabilities, and `no_new_privs` would keep a command from regaining
    // those of its file.
    let keeps_capabilities = !security.no_new_privileges || security.drop_capabilities.iter().any(|name| name == "ALL");
    // Such changes, like firewall rules, must survive a restart.
    let may_change_namespaces = security.privileged || !security.add_capabilities.is_empty();
    let has_own_profile = [&security.seccomp, &security.apparmor].iter().any(|p| matches!(p, Profile::Named(_)));
    let mounts_in_dev = spec.mounts.iter().any(|mount| Path::new("/").join(&mount.path).starts_with("/dev"));
    let joins_others = security.host_ipc || security.host_pid || spec.pid_namespace_of.is_some();
    let is_plain = keeps_capabilities && !spec.awaits_attach && !spec.options.is_set();
    is_plain && !(may_change_namespaces || has_own_profile || mounts_in_dev || joins_others)
}

/// Returns whether the gate in `dir` was created and never opened. It must have been created since the last boot.
pub fn is_closed(dir: &Path) -> bool {
    dir.join(SOCKET).exists()
}

/// Returns whether a container was started behind the gate in `dir`, and certainly never got past it.
pub fn has_held_back(dir: &Path, found: &ContainerInspectResponse) -> bool {
    found.config.as_ref().is_some_and(|config| config.entrypoint == Some(entrypoint())) && dir.join(MARKER).exists()
}

fn entrypoint() -> Vec<String> {
    vec![format!("{MOUNT_POINT}/gate")]
}

/// The agent's side of a closed gate.
#[derive(Debug)]
pub struct Gate {
    dir: PathBuf,
    listener: UnixListener,
}

impl Gate {
    /// Creates `dir` with the program and the socket, for any user of the container.
    pub fn create(dir: &Path) -> Result<Self, Error> {
        let create = || -> io::Result<Self> {
            fs::create_dir(dir)?;
            fs::write(dir.join("gate"), PROGRAM)?;
            File::create(dir.join(MARKER))?;
            // The full path may be too long for a socket address.
            let opened = File::open(dir)?;
            let listener = UnixListener::bind(safe_fs::fd_path(&opened).join(SOCKET))?;
            for (name, mode) in [("gate", 0o755), (SOCKET, 0o666), (".", 0o755)] {
                fs::set_permissions(dir.join(name), Permissions::from_mode(mode))?;
            }
            Ok(Self { dir: dir.to_owned(), listener })
        };
        create().map_err(failed("create", dir))
    }

    /// Puts the gate before the command that Docker would run for `body` and its image.
    pub fn wrap(&self, body: &mut ContainerCreateBody, image: ImageConfig) {
        let parts = match body.entrypoint.replace(entrypoint()) {
            None => [image.entrypoint, body.cmd.take().or(image.cmd)],
            given => [given, body.cmd.take()],
        };
        body.cmd = Some(parts.into_iter().flatten().flatten().collect());
        let mounts = body.host_config.get_or_insert_default().mounts.get_or_insert_default();
        mounts.push(body::bind(&self.dir, MOUNT_POINT, true));
    }

    /// Waits for the connection of process `pid`, or without one of any process.
    pub async fn accept(&self, pid: Option<u32>) -> Result<UnixStream, Error> {
        let accept = async {
            let (stream, _) = timeout(STEP_TIMEOUT, self.listener.accept()).await??;
            let is_expected = pid.is_none() || stream.peer_cred()?.pid() == pid.map(u32::cast_signed);
            if is_expected { Ok(stream) } else { Err(io::Error::other("another process has connected")) }
        };
        accept.await.map_err(failed("wait for the container at", &self.dir))
    }

    /// Lets the command run. Fails only if it is certain that the command has not run.
    pub async fn open(self, mut stream: UnixStream) -> Result<(), Error> {
        let dir = self.dir.clone();
        blocking(move || {
            let removed = fs::remove_file(dir.join(MARKER));
            removed.and_then(|()| File::open(&dir)?.sync_all()).map_err(failed("open", &dir))
        })
        .await?;
        // From here on, a killed gate looks like one that has executed the command.
        if nix::unistd::read(&stream, &mut [0]) != Err(Errno::EAGAIN) {
            return Err(Error::InvalidResponse("the container exited at its gate".into()));
        }
        fs::remove_file(self.dir.join(SOCKET)).map_err(failed("open", &self.dir))?;
        stream.shutdown().await.ok();
        match timeout(STEP_TIMEOUT, stream.read_u8()).await {
            Ok(Ok(_)) => Err(Error::Files("failed to execute the container's command".into())),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_command_is_merged_with_the_images_as_in_kubernetes() {
        let dir = tempfile::tempdir().unwrap();
        let gate = Gate::create(&dir.path().join("gate")).unwrap();
        let given = |word: &str| (!word.is_empty()).then(|| vec![word.to_owned()]);
        for (command, args, expected) in [("", "", "E C"), ("e", "", "e"), ("", "c", "E c"), ("e", "c", "e c")] {
            let mut body = ContainerCreateBody { entrypoint: given(command), cmd: given(args), ..Default::default() };
            gate.wrap(&mut body, ImageConfig { entrypoint: given("E"), cmd: given("C"), ..Default::default() });
            assert_eq!(body.cmd.unwrap().join(" "), expected);
        }
    }

    #[tokio::test]
    async fn the_gate_stays_closed_for_a_container_that_was_killed() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("gate");
        let gate = Gate::create(&path).unwrap();
        assert!(path.join(MARKER).exists());
        let (stream, mut container) = UnixStream::pair().unwrap();
        container.shutdown().await.unwrap();
        assert!(gate.open(stream).await.is_err() && is_closed(&path));
    }

    #[test]
    fn a_command_that_could_lose_its_file_capabilities_is_not_gated() {
        let mut spec = ContainerSpec::default();
        spec.security.no_new_privileges = true;
        assert!(!suits(&spec));
        spec.security.drop_capabilities.push("ALL".into());
        assert!(suits(&spec));
        spec.security.add_capabilities.push("NET_BIND_SERVICE".into());
        assert!(!suits(&spec));
    }
}
