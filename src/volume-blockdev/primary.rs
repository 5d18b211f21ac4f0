//! The helper that serves a volume's block device. One thread polls the device, the link and the agent.

use std::fs::File;
use std::io::{self, ErrorKind, Write as _};
use std::os::fd::{AsFd as _, OwnedFd};
use std::path::Path;
use std::time::{Duration, Instant};

use nix::libc;
use rustix::io::Errno;
use rustix::net::SocketFlags;

use skein_base::crypto::has_aes;
use skein_volume_mirror::{Error, Header, Phase, Primary, Regions, Request};

use crate::VolumeFile;
use crate::control::{self, Command, Report};
use crate::fuse::{Fuse, MAX_IO_BYTES, Operation};
use crate::link::{self, Decoder, Encoder, Key, invalid};
use crate::reserve::Reserve;
use crate::stuck_agent::AgentWatch;

/// Silence after which a replica that owes an answer counts as dead.
const SILENCE_TIMEOUT: Duration = Duration::from_millis(1_500);
/// Time after which a replica that is alive but gets nothing done is given up.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);
/// The unsent data from which the device and the sweep wait for the link.
const MAX_QUEUED_BYTES: usize = 512 << 10;
/// A region is cleared after one or two of these without a write.
const CLEAN_INTERVAL: Duration = Duration::from_secs(15);
/// The cleanings that clear every region of an idle volume.
const CLEANINGS_TO_CLEAR: u8 = 2;
/// A full comparison pauses for this multiple of the time that it has kept the helper busy.
const COMPARISON_PAUSE_RATIO: u32 = 20;
/// The same for a verification while the device is in use. It follows all writes, so an app must not notice it.
const BUSY_VERIFICATION_PAUSE_RATIO: u32 = 200;
/// Time after a request in which the device counts as in use.
const BUSY_TIME: Duration = Duration::from_millis(100);

struct Link {
    socket: File,
    encoder: Encoder,
    decoder: Decoder,
    queued: Vec<u8>,
    failure: Option<io::Error>,
    /// The last sign of life and the last progress, or else the last time at which none was due.
    heard: Instant,
    advanced: Instant,
}

impl Link {
    fn new(socket: OwnedFd, key: &Key) -> io::Result<Self> {
        rustix::io::ioctl_fionbio(&socket, true)?;
        let (encoder, decoder) = link::for_primary(key)?;
        let (socket, now) = (socket.into(), Instant::now());
        Ok(Self { socket, encoder, decoder, queued: Vec::new(), failure: None, heard: now, advanced: now })
    }

    fn send(&mut self, request: &Request<'_>) {
        if has_aes() {
            self.encoder.accept_aes(&self.decoder);
        }
        match self.encoder.encode(request, &mut self.queued) {
            Err(error) => self.failure = Some(error),
            // A write goes out with the flush after it, or when the device pauses.
            Ok(()) if matches!(request, Request::Write(..)) && self.queued.len() < MAX_IO_BYTES / 4 => {}
            Ok(()) => self.transmit(),
        }
    }

    fn transmit(&mut self) {
        match self.socket.write(&self.queued) {
            Ok(length) => {
                // A full buffer takes more only when the replica has read some.
                if length < self.queued.len() {
                    (self.heard, self.advanced) = (Instant::now(), Instant::now());
                }
                self.queued.drain(..length);
            }
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            Err(error) => self.failure = Some(error),
        }
    }
}

struct Helper {
    file: VolumeFile,
    primary: Primary,
    fuse: Fuse,
    link: Option<Link>,
    agent: Option<OwnedFd>,
    watch: Option<AgentWatch>,
    /// The last report, and whether the agent has it.
    report: Report,
    is_reported: bool,
    next_cleaning: Instant,
    /// The cleanings that are left of a [`Command::Clean`], while that is not answered.
    asked_cleanings: Option<u8>,
    next_sweep: Instant,
    /// The start of a verification's step that the replica has not answered yet.
    verifying_since: Option<Instant>,
    last_request: Instant,
}

/// Serves the file as the device that it mounts on `device`, until that is closed. The agent connects to `socket`.
pub fn run(path: &Path, generation: u32, device: &Path, socket: &Path) -> io::Result<()> {
    crate::protect_from_memory_pressure();
    let (mut file, header) = VolumeFile::open_mirrored(path, path.parent().unwrap_or(path))?;
    if header.is_torn {
        return Err(io::Error::other("the file is a replica that was not complete"));
    }
    file.reserve = path.parent().map(Reserve::new);
    let (primary, fuse) = (Primary::open(&mut file, header, generation)?, Fuse::mount(device)?);
    let (listener, now, report) = (control::listen(socket)?, Instant::now(), Report::default());
    let (link, agent, next_cleaning) = (None, None, now + CLEAN_INTERVAL);
    let mut helper = Helper {
        file,
        primary,
        fuse,
        link,
        agent,
        watch: None,
        report,
        is_reported: true,
        next_cleaning,
        asked_cleanings: None,
        next_sweep: now,
        verifying_since: None,
        last_request: now,
    };
    let (mut request, mut data) = (Fuse::buffer(), Vec::new());
    loop {
        match helper.step(&listener, &mut request, &mut data) {
            Err(error) if Errno::from_io_error(&error) == Some(Errno::NODEV) => return Ok(()),
            result => result?,
        }
    }
}

/// Returns the function through which the protocol sends.
fn sender(link: &mut Option<Link>) -> impl FnMut(Request<'_>) {
    |request| link.iter_mut().for_each(|link| link.send(&request))
}

impl Helper {
    fn step(&mut self, listener: &OwnedFd, request: &mut [u8], data: &mut Vec<u8>) -> io::Result<()> {
        let [device, link, agent] = self.poll(listener)?;
        // The replies come first: the replica is judged by what has arrived while this thread waited for its own disk.
        self.serve_link(link)?;
        if device {
            self.last_request = Instant::now();
            self.serve_device(request, data)?;
        } else if let Some(link) = self.link.as_mut().filter(|link| !link.queued.is_empty()) {
            link.transmit();
        }
        if agent {
            self.serve_agent(listener)?;
        }
        self.maintain()?;
        self.clean_as_asked()?;
        if let Some(failure) = self.link.as_mut().and_then(|link| link.failure.take()) {
            self.primary.unlink();
            (self.link, self.report.failure) = (None, failure.to_string());
            // No answer will wake this thread for it.
            self.clean_as_asked()?;
        }
        while let Some(id) = self.primary.completed() {
            self.fuse.reply(id, Ok(&[]))?;
        }
        self.report();
        Ok(())
    }

    fn has_room(&self) -> bool {
        self.link.as_ref().is_none_or(|link| link.queued.len() < MAX_QUEUED_BYTES)
    }

    /// Waits, and returns whether the device, the link and the agent are readable.
    #[allow(unsafe_code)]
    fn poll(&mut self, listener: &OwnedFd) -> io::Result<[bool; 3]> {
        use std::os::fd::AsRawFd as _;
        let is_sending = self.link.as_ref().is_some_and(|link| !link.queued.is_empty());
        let (is_owed, is_in_sync) =
            (is_sending || self.primary.awaits_reply(), self.primary.status().phase == Phase::InSync);
        let timers = [
            self.link.as_ref().filter(|_| is_owed).map(|link| link.heard + SILENCE_TIMEOUT),
            (is_in_sync && !self.primary.header().dirty.is_empty()).then_some(self.next_cleaning),
            (self.has_room() && self.primary.can_sweep()).then_some(self.next_sweep),
            self.watch.as_ref().filter(|_| self.primary.status().is_blocked).map(|watch| watch.next_check),
        ];
        let wait = timers.into_iter().flatten().min().map(|at| at.saturating_duration_since(Instant::now()));
        let entry = |fd: Option<i32>, events| libc::pollfd { fd: fd.unwrap_or(-1), events, revents: 0 };
        let link_events = libc::POLLIN | if is_sending { libc::POLLOUT } else { 0 };
        let mut entries = [
            entry(self.has_room().then(|| self.fuse.0.as_raw_fd()), libc::POLLIN),
            entry(self.link.as_ref().map(|link| link.socket.as_raw_fd()), link_events),
            entry(Some(self.agent.as_ref().unwrap_or(listener).as_raw_fd()), libc::POLLIN),
        ];
        let millis = wait.map_or(-1, |wait| wait.as_micros().div_ceil(1_000) as i32);
        // SAFETY: the pointer and the length are those of the array.
        let polled = unsafe { libc::poll(entries.as_mut_ptr(), entries.len() as libc::nfds_t, millis) };
        if polled < 0 && io::Error::last_os_error().kind() != ErrorKind::Interrupted {
            return Err(io::Error::last_os_error());
        }
        if let Some(link) = self.link.as_mut().filter(|_| !is_owed) {
            (link.heard, link.advanced) = (Instant::now(), Instant::now());
        }
        Ok(entries.map(|entry| entry.revents & !libc::POLLOUT != 0))
    }

    fn serve_device(&mut self, request: &mut [u8], data: &mut Vec<u8>) -> io::Result<()> {
        let Some((id, operation)) = self.fuse.receive(request)? else { return Ok(()) };
        let (file, send) = (&mut self.file, &mut sender(&mut self.link));
        data.clear();
        let done = match operation {
            Operation::Flush => return self.primary.flush(file, id, send),
            Operation::Read(offset, length) => return file.serve_read(&self.fuse, id, offset, length, data),
            Operation::Write(offset, written) => {
                data.extend(Fuse::written(written.len()));
                self.primary.write(file, offset, written, send)
            }
            Operation::Discard(offset, length) => self.primary.discard(file, offset, length, send),
        };
        match done {
            Ok(()) => self.fuse.reply(id, Ok(data)),
            Err(Error::Disk(error)) => Err(error),
            Err(_) => self.fuse.reply(id, Err(Errno::INVAL)),
        }
    }

    fn serve_link(&mut self, is_readable: bool) -> io::Result<()> {
        let Some(link) = &mut self.link else { return Ok(()) };
        let now = Instant::now();
        match is_readable.then(|| link.decoder.fill(&link.socket)) {
            Some(Ok(())) => link.heard = now,
            Some(Err(error)) if error.kind() != ErrorKind::WouldBlock => link.failure = Some(error),
            _ if now >= link.heard + SILENCE_TIMEOUT => link.failure = Some(io::Error::other("it does not answer")),
            _ => {}
        }
        while let Some(link) = self.link.as_mut().filter(|link| link.failure.is_none()) {
            let reply = match link.decoder.next() {
                Ok(Some(skein_volume_mirror::Reply::Busy)) => continue,
                Ok(Some(reply)) => reply,
                Ok(None) if now < link.advanced + STALL_TIMEOUT => break,
                stopped => {
                    link.failure = Some(stopped.err().unwrap_or_else(|| io::Error::other("its disk is too slow")));
                    break;
                }
            };
            link.advanced = now;
            let failure = match self.primary.receive(&mut self.file, reply, &mut sender(&mut self.link)) {
                Ok(()) => continue,
                Err(Error::Disk(error)) => return Err(error),
                Err(Error::Unexpected) => invalid(),
                Err(Error::Unknown) => io::Error::other("its replica is new, and the old one is still on record"),
                Err(Error::Ahead) => io::Error::other("its replica has writes that this node's disk has lost"),
            };
            self.link.as_mut().map(|link| link.failure.insert(failure));
        }
        Ok(())
    }

    fn serve_agent(&mut self, listener: &OwnedFd) -> io::Result<()> {
        let Some(agent) = &self.agent else {
            self.agent = rustix::net::accept_with(listener, SocketFlags::CLOEXEC | SocketFlags::NONBLOCK).ok();
            self.watch = self.agent.as_ref().map(AgentWatch::of).or(self.watch.take());
            self.report.commands = 0;
            self.asked_cleanings = None;
            self.primary.untrack(None);
            return Ok(());
        };
        match control::receive(agent) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
            Err(_) | Ok((Command::Link(..) | Command::TakeChanges(_), None)) => self.agent = None,
            Ok((Command::Report, _)) => {}
            Ok((Command::GoAlone, _)) => {
                self.primary.go_alone(&mut self.file)?;
                self.link.take_if(|_| self.primary.status().phase == Phase::Unlinked);
            }
            Ok((Command::Link(peer, key), Some(socket))) => {
                (self.link, self.report.peer) = (Some(Link::new(socket, &key)?), peer);
                self.primary.link(rand::random::<u64>().max(1));
                // The pause of a comparison must not hold up a replica that catches up.
                self.next_sweep = Instant::now();
            }
            Ok((Command::Grow(length), _)) => {
                self.primary.grow(&mut self.file, length.min(crate::MAX_LENGTH), &mut sender(&mut self.link))?;
            }
            Ok((Command::Compare(now), _)) => self.primary.compare::<VolumeFile>(now),
            Ok((Command::Track(id), _)) => self.primary.track(id),
            Ok((Command::TakeChanges(id), Some(file))) => {
                let encoded = self.primary.take_changes(id).and_then(|changes| minicbor::to_vec(changes).ok());
                // The agent cannot decode a part of them, and then gives the copy up.
                File::from(file).write_all(&encoded.unwrap_or_default()).ok();
            }
            Ok((Command::Untrack(id), _)) => self.primary.untrack(Some(id)),
            Ok((Command::Switch(id), _)) => {
                self.primary.switch(&mut self.file, id)?;
                self.link.take_if(|_| self.primary.status().phase == Phase::Unlinked);
            }
            Ok((Command::Confirm, _)) => self.primary.confirm(&mut self.file)?,
            Ok((Command::Clean, _)) => {
                self.asked_cleanings = Some(CLEANINGS_TO_CLEAR);
                return Ok(());
            }
        }
        self.count_command();
        Ok(())
    }

    fn count_command(&mut self) {
        self.report.commands += 1;
        self.is_reported = false;
    }

    /// Takes a [`Command::Clean`] as far as it goes without the replica's next answer.
    fn clean_as_asked(&mut self) -> io::Result<()> {
        while let Some(left) = self.asked_cleanings.filter(|_| !self.primary.is_committing()) {
            self.asked_cleanings = left.checked_sub(1);
            match self.asked_cleanings {
                Some(_) => self.primary.clean(&mut self.file, &mut sender(&mut self.link))?,
                None => self.count_command(),
            }
        }
        Ok(())
    }

    fn maintain(&mut self) -> io::Result<()> {
        let now = Instant::now();
        // Exiting fails the waiting requests, which frees the agent's threads.
        if self.primary.status().is_blocked && self.watch.as_mut().is_some_and(|watch| watch.is_stuck(now)) {
            return Err(io::Error::other("the agent cannot exit while it waits for the volume"));
        }
        if now >= self.next_cleaning {
            self.next_cleaning = now + CLEAN_INTERVAL;
            self.file.reserve.iter().for_each(Reserve::refill);
            self.primary.clean(&mut self.file, &mut sender(&mut self.link))?;
        }
        self.primary.verify();
        // The app's flushes wait while the replica reads, and its disk may be the slower one.
        if let Some(since) = self.verifying_since.take_if(|_| !self.primary.awaits_comparison())
            && self.primary.is_verifying()
        {
            self.next_sweep = self.next_sweep.max(now + (now - since).min(SILENCE_TIMEOUT) * COMPARISON_PAUSE_RATIO);
        }
        if now >= self.next_sweep && self.has_room() && self.primary.can_sweep() {
            self.primary.sweep(&mut self.file, &mut sender(&mut self.link))?;
            if self.primary.is_verifying() && self.last_request.elapsed() < BUSY_TIME {
                self.verifying_since.get_or_insert(now);
            }
            // A verification may pass over the next region.
            let next = self.primary.next_region().filter(|_| !self.primary.is_verifying());
            next.into_iter().for_each(|region| self.file.prefetch(region));
            self.next_sweep = Instant::now() + now.elapsed() * self.pause_ratio();
            // A verification that has just ended may have left regions for the next.
            self.primary.verify();
        }
        Ok(())
    }

    fn pause_ratio(&self) -> u32 {
        if self.primary.is_verifying() && self.last_request.elapsed() < BUSY_TIME {
            BUSY_VERIFICATION_PAUSE_RATIO
        } else if self.primary.status().phase == Phase::InSync {
            COMPARISON_PAUSE_RATIO
        } else {
            0
        }
    }

    fn report(&mut self) {
        let (old, status) = (self.report.status, self.primary.status());
        if self.is_reported && (old.phase, old.is_blocked) == (status.phase, status.is_blocked) {
            return;
        }
        let header = Header { dirty: Regions::default(), ..*self.primary.header() };
        (self.report.status, self.report.header, self.is_reported) = (status, header, true);
        // An agent that does not read must not hold up the volume. It connects again.
        self.agent.take_if(|agent| control::send(agent.as_fd(), &self.report, None).is_err());
    }
}
