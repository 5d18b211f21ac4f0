//! A node's end of a request about a directory.

use std::io::{self, Error, Read as _};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde::Serialize;
use tokio::sync::Notify;

use skein_app::kept::names;
use skein_app::place::Place;
use skein_backup_policy::backups::directories::{Directory, PodMount, Probe};
use skein_base::time::Wall;
use skein_io::Stream;
use skein_kubelet::persistent::NfsShare;
use skein_node_handle::Handle;
use skein_object::kinds;
use skein_object::typed::Pod;
use skein_runtime::{Users, Writers};
use skein_state::store::{Entry, Snapshot};
use skein_volume_blockdev::VolumeFile;

use super::place::{Opened, is_content};
use super::{Request, disks, read_line, write_line};
use crate::import::Chunks;
use crate::manager::{POLL_INTERVAL, VolumeManager};
use crate::synchronous::Reader;
use crate::volume_dir::VolumeDir;
use crate::{Config, capture, run_detached, transfer};

/// Timeout for a silent client, which may be waiting for its repository.
const IDLE_TIMEOUT: Duration = Duration::from_secs(1_200);
/// The longest that a swap waits for the directory's pods to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(120);
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Time in which a synchronous replica notices that its primary is gone.
const UNLINK_TIMEOUT: Duration = Duration::from_secs(25);
/// The most that is read after the last answer. Closing a stream with unread data could discard that answer.
const MAX_DRAINED_BYTES: u64 = 64 << 20;
/// Maximum number of pods that a probe names.
const MAX_NAMED_WRITERS: usize = 100;

impl VolumeManager {
    /// Answers one request of another node.
    pub(crate) async fn serve_directory(&self, stream: Stream) -> io::Result<()> {
        let (local_end, thread_end) = UnixStream::pair()?;
        self.relay(std::future::pending(), local_end, stream, self.serve_local_directory(thread_end)).await
    }

    /// Answers one request of a process on this machine, with no relay and so no bandwidth limit.
    pub(crate) async fn serve_local_directory(&self, stream: UnixStream) -> io::Result<()> {
        stream.set_nonblocking(false)?;
        let server = Server {
            stream,
            config: self.config.clone(),
            handle: self.handle.clone(),
            writers: Arc::clone(&self.writers),
            executor: tokio::runtime::Handle::current(),
            clock: self.clock,
            paths_replaced: Arc::clone(&self.paths_replaced),
        };
        run_detached(move || server.run()).await
    }
}

struct Server {
    stream: UnixStream,
    config: Config,
    handle: Handle,
    writers: Arc<dyn Writers>,
    executor: tokio::runtime::Handle,
    clock: fn() -> Wall,
    paths_replaced: Arc<Notify>,
}

impl Server {
    fn run(&self) -> io::Result<()> {
        self.stream.set_read_timeout(Some(IDLE_TIMEOUT))?;
        self.answer(&())?;
        if let Err(error) = read_line(&mut &self.stream).and_then(|request| self.serve(&request)) {
            write_line(&mut &self.stream, &Err::<(), _>(error.to_string()))?;
        }
        self.stream.set_read_timeout(Some(POLL_INTERVAL))?;
        io::copy(&mut (&self.stream).take(MAX_DRAINED_BYTES), &mut io::sink()).map(drop)
    }

    fn serve(&self, request: &Request) -> io::Result<()> {
        let for_restore = |directory| self.open(directory, None, true)?.map_err(Error::other);
        match request {
            Request::Probe(directory, mount) => self.answer(&self.probe(directory, mount.as_ref())?),
            Request::Read(directory, mount) => self.read(directory, mount.as_ref()),
            Request::ReadReplica(volume) => self.read_replica(volume),
            Request::Stage(directory) => {
                let opened = for_restore(directory)?;
                self.answer(&())?;
                opened.stage(&mut Chunks::new(&self.stream)).and_then(|()| self.answer(&()))
            }
            Request::Swap(directory) => {
                self.await_no_writers(directory)?;
                let kept = for_restore(directory)?.swap(directory.is_file, &names::time((self.clock)()))?;
                self.paths_replaced.notify_one();
                self.answer(&kept)
            }
            Request::Discard(directory) => for_restore(directory)?.discard().and_then(|()| self.answer(&())),
        }
    }

    fn answer(&self, value: &impl Serialize) -> io::Result<()> {
        write_line(&mut &self.stream, &Ok::<_, String>(value))
    }

    fn open(
        &self,
        directory: &Directory,
        mount: Option<&PodMount>,
        creates: bool,
    ) -> io::Result<Result<Opened, String>> {
        match (directory.place.clone(), mount) {
            (Place::Host { path }, _) => Opened::host(&path, &[&self.config.data, &self.config.dir], creates),
            (Place::Nfs { server, path, options }, _) => Opened::share(NfsShare { server, path, options }).map(Ok),
            (Place::Csi { .. }, Some(PodMount { pod, volume })) if !volume.contains(['/', '.']) => {
                let pod = pod.parse().map_err(|_| Error::other("the pod's uid is invalid"))?;
                Opened::mounted(&self.writers.mount_point(pod, volume)).map(Ok)
            }
            (Place::Csi { .. }, _) => Ok(Err("no running pod mounts it".into())),
        }
    }

    fn probe(&self, directory: &Directory, mount: Option<&PodMount>) -> io::Result<Probe> {
        let opened = match self.open(directory, mount, false)? {
            Ok(opened) => opened,
            Err(why) => return Ok(Probe::Refused(why)),
        };
        let mut probe = opened.probe()?;
        if let Probe::Found(facts) = &mut probe {
            if directory.place.host_path().is_some() {
                facts.disks = Some(disks::of(&opened, facts.is_file)?);
            }
            let writers = self.writers_of(directory);
            let foreign = writers.iter().filter(|pod| pod.key.namespace != directory.namespace);
            facts.foreign_writers = foreign.take(MAX_NAMED_WRITERS).map(|pod| pod.key.to_string()).collect();
        }
        Ok(probe)
    }

    fn read(&self, directory: &Directory, mount: Option<&PodMount>) -> io::Result<()> {
        let opened = self.open(directory, mount, false)?.map_err(Error::other)?;
        let (root, only) = opened.root(directory.is_file)?;
        let filter =
            |name: &[u8]| only.as_ref().map_or_else(|| is_content(name), |only| only.as_encoded_bytes() == name);
        let freeze = || {
            let pods = self.writers_of(directory).iter().map(|pod| pod.uid).collect();
            transfer::freeze(&*self.writers, &self.executor, Users::Pods(pods), 0)
        };
        self.answer(&())?;
        // A capture sends its own errors.
        capture::server::serve(&self.stream, &root, &filter, &self.config.dir, &freeze).ok();
        Ok(())
    }

    fn read_replica(&self, volume: &str) -> io::Result<()> {
        let replica = VolumeDir::of(&self.config.dir, volume)?.replica();
        if !replica.is_whole() {
            return Err(Error::other(format!("node {} has no complete replica", self.config.node)));
        }
        let file = Some(replica.data()).filter(|data| data.is_file());
        let reader = file.map(|file| self.open_unlinked(&file)).transpose()?;
        let root = reader.as_ref().map_or_else(|| replica.data(), Reader::path);
        self.answer(&())?;
        // A sync cannot be frozen, and its primary is the better source.
        let freeze = || Err(Error::other("the replica has changed during the backup"));
        capture::server::serve(&self.stream, &root, &|_| true, &self.config.dir, &freeze).ok();
        Ok(())
    }

    /// Opens a synchronous replica once its link has ended. A backup must not end that: the primary's helper outlives
    /// its agent, and the app may be writing.
    fn open_unlinked(&self, file: &Path) -> io::Result<Reader> {
        let started = Instant::now();
        while VolumeFile::helper(file).is_some() {
            if started.elapsed() > UNLINK_TIMEOUT {
                return Err(Error::other("the volume is still writing to it, or another backup reads it"));
            }
            std::thread::sleep(STOP_POLL_INTERVAL);
        }
        self.executor.block_on(Reader::open(&self.config, file))
    }

    /// A pod that runs would go on writing to the former contents, or into the middle of the new ones.
    fn await_no_writers(&self, directory: &Directory) -> io::Result<()> {
        let started = Instant::now();
        while let Some(pod) = self.writers_of(directory).first() {
            if started.elapsed() > STOP_TIMEOUT {
                return Err(Error::other(format!("{} writes to it: stop it", pod.key)));
            }
            std::thread::sleep(STOP_POLL_INTERVAL);
        }
        Ok(())
    }

    fn writers_of(&self, directory: &Directory) -> Vec<Arc<Entry>> {
        writers_of(&self.handle.snapshot(), &self.config.node, directory)
    }
}

/// Lists the pods of `node` that may write to a directory.
pub(super) fn writers_of(view: &Snapshot, node: &str, directory: &Directory) -> Vec<Arc<Entry>> {
    let writes = |entry: &&Arc<Entry>| {
        let object = entry.value();
        let pod = Pod::of(&object);
        pod.spec().node_name() == Some(node)
            && !pod.is_finished()
            && directory.is_written_by(&entry.key.namespace, pod.spec())
    };
    view.list(&kinds::POD, None).filter(|entry| entry.mentions(node)).filter(writes).cloned().collect()
}
