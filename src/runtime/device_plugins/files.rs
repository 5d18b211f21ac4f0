//! The directory of the plugins' sockets, and the file that lists the resources which ever had a plugin.

use std::fs;
use std::io::{self, Error, Write as _};
use std::os::unix::fs::{FileTypeExt as _, PermissionsExt as _};
use std::path::Path;

use tokio::net::{UnixListener, UnixStream};

use skein_io::safe_fs::{self, ignore_not_found};

/// The name of the sockets' directory in the kubelet directory.
pub const SOCKET_DIR: &str = "device-plugins";
/// The name of the list of resources in the data directory.
pub const RESOURCES_FILE: &str = "device-plugin-resources";
pub const KUBELET_SOCKET: &str = "kubelet.sock";
/// The file that a Kubernetes kubelet with plugins keeps beside the sockets.
pub const FOREIGN_CHECKPOINT: &str = "kubelet_internal_checkpoint";

/// Creates `kubelet.sock` in `dir`, for root only.
pub async fn listen(dir: &Path) -> io::Result<UnixListener> {
    if !dir.exists() {
        fs::create_dir_all(dir)?;
        fs::set_permissions(dir, fs::Permissions::from_mode(0o750))?;
    }
    remove_sockets(dir).await?;
    // A socket address is limited to 107 bytes.
    let opened = fs::File::open(dir)?;
    let socket = safe_fs::fd_path(&opened).join(KUBELET_SOCKET);
    let listener = UnixListener::bind(&socket)?;
    fs::set_permissions(socket, fs::Permissions::from_mode(0o600)).map(|()| listener)
}

/// Deletes the sockets in `dir`, which is the signal for running plugins to register again.
///
/// # Errors
/// Fails without deleting anything if another kubelet serves the directory.
pub async fn remove_sockets(dir: &Path) -> io::Result<()> {
    let opened = fs::File::open(dir)?;
    if UnixStream::connect(safe_fs::fd_path(&opened).join(KUBELET_SOCKET)).await.is_ok() {
        return Err(Error::other("another kubelet listens there; stop it, or set --kubelet-dir"));
    }
    for entry in fs::read_dir(dir)?.flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_socket()) {
            ignore_not_found(fs::remove_file(entry.path()))?;
        }
    }
    Ok(())
}

pub fn read_resources(file: &Path) -> io::Result<Vec<String>> {
    let bytes = ignore_not_found(fs::read(file))?.unwrap_or_default();
    Ok(String::from_utf8_lossy(&bytes).split_whitespace().map(str::to_owned).collect())
}

/// Adds a resource to the list, durably.
pub fn record_resource(file: &Path, resource: &str) -> io::Result<()> {
    let mut all = read_resources(file)?;
    if all.iter().any(|known| known == resource) {
        return Ok(());
    }
    all.push(resource.to_owned());
    let temporary = file.with_extension("new");
    let mut written = fs::File::create(&temporary)?;
    writeln!(written, "{}", all.join("\n"))?;
    written.sync_all()?;
    safe_fs::rename(&temporary, file)
}
