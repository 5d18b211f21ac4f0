//! The helper that keeps a replica, for the life of one link.

use std::fs::File;
use std::io::{self, Write as _};
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use skein_base::crypto::has_aes;
use skein_volume_mirror::{Disk as _, Error, Replica, Reply, Request};

use crate::VolumeFile;
use crate::link::{self, Key, invalid};

/// Interval of the signs of life during work. They tell a slow disk from a dead machine.
const BUSY_INTERVAL: Duration = Duration::from_millis(250);
const SPACE_CHECK_BYTES: usize = 1 << 20;

/// Applies what arrives on `socket` to the file, until the link fails. Its checksums and what it sets aside go into
/// `volume_dir`.
pub fn run(path: &Path, volume_dir: &Path, socket: OwnedFd, key: &Key) -> io::Result<()> {
    crate::protect_from_memory_pressure();
    rustix::io::ioctl_fionbio(&socket, false)?;
    let socket = File::from(socket);
    let (encoder, mut decoder) = link::for_replica(key, has_aes())?;
    let sender = Arc::new(Mutex::new((socket.try_clone()?, encoder)));
    let send = move |reply: &Reply| {
        let (socket, encoder) = &mut *sender.lock().unwrap_or_else(PoisonError::into_inner);
        let mut frame = Vec::new();
        encoder.encode(reply, &mut frame).and_then(|()| socket.write_all(&frame))
    };
    let is_busy = Arc::new(AtomicBool::new(true));
    let (signal, flag) = (send.clone(), Arc::clone(&is_busy));
    let ticker = std::thread::Builder::new().stack_size(64 << 10).spawn(move || {
        loop {
            std::thread::sleep(BUSY_INTERVAL);
            if !flag.load(Relaxed) {
                std::thread::park();
            } else if signal(&Reply::Busy).is_err() {
                return;
            }
        }
    })?;

    let (mut file, header) = VolumeFile::open_mirrored(path, volume_dir)?;
    let is_whole = !header.is_torn;
    let (mut replica, hello) = Replica::new(header);
    send(&hello)?;
    let mut unchecked_bytes = SPACE_CHECK_BYTES;
    let mut next_region = 0;
    loop {
        is_busy.store(false, Relaxed);
        decoder.fill(&socket)?;
        is_busy.store(true, Relaxed);
        ticker.thread().unpark();
        while let Some(request) = decoder.next()? {
            // Without room it could not catch up, and would only lose the state that it has.
            if is_whole && matches!(request, Request::Begin { is_torn: true, .. }) {
                file.check_room()?;
            }
            if let Request::Compare(region, ..) = request {
                // A verification skips most regions, and the app's flushes would wait behind a useless read.
                let is_sequential = region == next_region;
                next_region = region.saturating_add(1);
                if is_sequential {
                    file.prefetch(next_region);
                }
            }
            if let Request::Write(offset, data) = request {
                unchecked_bytes += data.len();
                if unchecked_bytes >= SPACE_CHECK_BYTES && file.is_hole(offset, 1) {
                    unchecked_bytes = 0;
                    file.check_room()?;
                }
            }
            match replica.handle(&mut file, request) {
                Ok(reply) => reply.iter().try_for_each(&send)?,
                Err(Error::Disk(error)) => return Err(error),
                Err(_) => return Err(invalid()),
            }
        }
    }
}
