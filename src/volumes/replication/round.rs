//! The end of a round that sends.

use std::io::{self, BufReader, BufWriter, Seek as _, Write};
use std::net::Shutdown;
use std::os::fd::AsRawFd as _;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::{Duration, Instant};

use cap_std::fs::Dir;
use nix::sys::socket::{MsgFlags, recv};

use skein_io::safe_fs;

use super::calm::Calm;
use super::index::{Index, Rows, nameless};
use super::replica::Replica;
use super::scan::{Mode, Scan};
use super::wire::{Message, check_version, nonsense, refusal};

/// How many passes are made at most before the writers are frozen.
const PASSES: usize = 3;
/// After a pass so short, another would not leave less.
const SHORT: Duration = Duration::from_secs(2);

/// Stops all who write to the folder.
pub type Freeze<'a> = &'a dyn Fn() -> io::Result<Thaw>;
/// Lets them go on. Returns for how long they stood still, or why they have not done so all the time.
pub type Thaw = Box<dyn FnOnce() -> io::Result<Duration>>;

/// A [`Freeze`] for a folder that nobody has.
pub fn nobody_writes() -> io::Result<Thaw> {
    Ok(Box::new(|| Ok(Duration::ZERO)))
}

/// What a round has done.
#[derive(Clone, Copy, Debug)]
pub struct Report {
    /// The moment of which the copy is.
    pub of: Instant,
    /// Whether the copy had to be changed.
    pub changed: bool,
    /// Bytes that were sent.
    pub sent: u64,
    /// For how long the writers stood still.
    pub frozen: Duration,
}

/// A round that is about to be made.
pub struct Round<'a> {
    /// What is copied.
    pub folder: &'a Path,
    /// Where nameless files are made; best on the same file system.
    pub spool: &'a Path,
    /// What is known of the copy.
    pub index: &'a Index,
    /// Called at most once.
    pub freeze: Freeze<'a>,
}

impl Round<'_> {
    /// Makes it, to a [`Replica::receive`] at the other end.
    ///
    /// # Errors
    /// Why it has not come about, at either end.
    pub fn send(&self, mut stream: &UnixStream) -> io::Result<Report> {
        let done = self.index.with(|rows| self.converse(rows, stream));
        if let Err(error) = &done {
            // It may be busy writing itself.
            stream.set_nonblocking(true).and_then(|()| stream.write_all(&refusal(&error.to_string()))).ok();
        }
        stream.shutdown(Shutdown::Both).ok();
        done
    }

    /// Makes it to a copy on this machine.
    pub fn copy(&self, to: &Replica) -> io::Result<Report> {
        let (here, there) = UnixStream::pair()?;
        std::thread::scope(|scope| {
            scope.spawn(move || to.receive(&there));
            self.send(&here)
        })
    }

    fn converse(&self, rows: &mut Rows<'_>, stream: &UnixStream) -> io::Result<Report> {
        let root = safe_fs::enter(self.folder)?;
        let had = learn(rows, stream)?;
        let mut out = BufWriter::with_capacity(64 << 10, Counted { stream, bytes: 0 });
        let mut report = Report { of: Instant::now(), changed: false, sent: 0, frozen: Duration::ZERO };
        for pass in 1.. {
            report.of = Instant::now();
            let found = Scan::new(rows, &mut out, Mode::Live).run(&root)?;
            report.changed |= found.steps > 0;
            out.write_all(&Message::Pass.frame())?;
            if !found.touched {
                break;
            }
            if pass == PASSES || report.of.elapsed() < SHORT {
                self.last_pass(rows, (&root, &found.calm), &mut out, &mut report)?;
                break;
            }
        }
        // Who deletes the folder by hand shall not delete its copy with it.
        std::fs::metadata(self.folder)?;
        let round = had.filter(|_| !report.changed).unwrap_or_else(rand::random);
        out.write_all(&Message::Commit(round).frame())?;
        out.flush()?;
        let (Message::Done, _) = Message::read(&mut BufReader::new(stream))? else { return Err(nonsense()) };
        if rows.get(&[])? != round.to_be_bytes() {
            rows.set(&[], &round.to_be_bytes())?;
        }
        Ok(Report { sent: out.get_ref().bytes, ..report })
    }

    /// Makes a pass while nobody writes. It goes to a file first, so that the writers do not wait for the network.
    fn last_pass(
        &self,
        rows: &mut Rows<'_>,
        (root, calm): (&Dir, &Calm),
        out: &mut impl Write,
        report: &mut Report,
    ) -> io::Result<()> {
        let mut spool = BufWriter::new(nameless(self.spool)?);
        let thaw = (self.freeze)()?;
        report.of = Instant::now();
        let found = Scan::new(rows, &mut spool, Mode::Frozen(self.spool)).run_past(root, calm.unchanged(root));
        report.frozen = thaw()?;
        let (found, mut spool) = (found?, spool.into_inner()?);
        spool.rewind()?;
        io::copy(&mut spool, out)?;
        report.changed |= Scan::new(rows, out, Mode::Live).finish(found)? > 0;
        out.write_all(&Message::Pass.frame())
    }
}

/// Makes sure that the index tells of what the copy has. Returns the round that it is of.
fn learn(rows: &mut Rows<'_>, mut stream: &UnixStream) -> io::Result<Option<u64>> {
    let mut input = BufReader::new(stream);
    let (Message::Has(had, version), _) = Message::read(&mut input)? else { return Err(nonsense()) };
    check_version(version)?;
    if had.map(|round| round.to_be_bytes().to_vec()) == Some(rows.get(&[])?) {
        return Ok(had);
    }
    rows.empty(b".")?;
    stream.write_all(&Message::Describe.frame())?;
    loop {
        match Message::read(&mut input)?.0 {
            Message::Row(key, value) => rows.set(&key, &value)?,
            Message::Done => return Ok(had),
            _ => return Err(nonsense()),
        }
    }
}

/// Counts what is sent, and stops as soon as the other end says anything: that can only be why it gives up.
struct Counted<'a> {
    stream: &'a UnixStream,
    bytes: u64,
}

impl Write for Counted<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if recv(self.stream.as_raw_fd(), &mut [0], MsgFlags::MSG_PEEK | MsgFlags::MSG_DONTWAIT).is_ok() {
            return Message::read(&mut BufReader::new(self.stream)).and(Err(nonsense()));
        }
        self.stream.write(bytes).inspect(|written| self.bytes += *written as u64)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
