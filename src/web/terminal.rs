//! Terminals in containers. Each is a `pods/exec` session, whose screen goes out as a stream and whose input arrives in
//! requests of its own.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use hyper::{Request, StatusCode};
use serde_json::json;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use skein_api::{Body, Caller, LocalSession, SessionSlot};
use skein_io::{Frame, SessionEnd};
use skein_object::{Key, kinds};

use super::backend::{Backend, Failure, field, lock, object_path};
use super::logins::{Login, new_secret};
use super::screen::{self, Screen};
use super::streams::Events;

/// The command that runs unless the user names one.
const SHELL: [&str; 3] = ["sh", "-c", "export TERM=xterm-256color; command -v bash >/dev/null && exec bash; exec sh"];
/// Minimum interval between updates of the screen.
const UPDATE_INTERVAL: Duration = Duration::from_millis(25);
/// Time added to that interval for each row that has scrolled off, so that a browser keeps up with a flood.
const SCROLLED_ROW_TIME: Duration = Duration::from_micros(300);
/// Maximum number of frames of output that are interpreted together.
const MAX_BATCH_FRAMES: usize = 32;
/// Bytes interpreted between looks at the clock. A few bytes can repeat a character thousands of times.
const FEED_BYTES: usize = 64;
/// Time spent interpreting output before resting as long, which bounds a flooding terminal to half a core.
const FEED_SLICE: Duration = Duration::from_millis(5);
/// Timeout for a process to accept input.
const INPUT_TIMEOUT: Duration = Duration::from_secs(10);

/// The way into a terminal.
#[derive(Clone)]
struct Input {
    owner: Arc<Login>,
    frames: mpsc::Sender<Frame>,
    size: watch::Sender<(u16, u16)>,
}

/// The open terminals by id. Clones share the table.
#[derive(Clone, Default)]
pub struct Terminals(Arc<Mutex<BTreeMap<String, Input>>>);

impl Terminals {
    /// Starts a process as the parameters `namespace`, `pod`, `container`, `command`, `columns` and `rows` ask.
    pub async fn open(
        &self,
        backend: &Backend,
        caller: &Caller,
        owner: Arc<Login>,
        query: &str,
    ) -> Result<Terminal, Failure> {
        let slot = SessionSlot::default();
        backend.send(caller, Request::post(exec_uri(query)).extension(slot.clone()), Body::empty()).await?;
        let session = slot.take().ok_or_else(|| Failure::bad_request("the request names no pod"))?;
        let size = watch::Sender::new(size_of_query(query).unwrap_or((80, 24)));
        let (id, sizes, frames) = (new_secret(), size.subscribe(), session.channel.tx.clone());
        let (columns, rows) = *sizes.borrow();
        frames.try_send(Frame::Resize(columns, rows)).ok();
        lock(&self.0).insert(id.clone(), Input { owner, frames, size });
        Ok(Terminal { all: self.clone(), id, session, sizes, screen: Screen::new((columns, rows)) })
    }

    /// Passes `bytes`, and any new size, to the terminal with the parameter `id`, which must belong to `session`.
    pub async fn input(&self, session: &Arc<Login>, query: &str, bytes: Bytes) -> Result<(), Failure> {
        let closed = || Failure::new(StatusCode::NOT_FOUND, "The terminal is closed.");
        let input = lock(&self.0).get(&field(query, "id")).cloned();
        let input = input.filter(|input| Arc::ptr_eq(&input.owner, session)).ok_or_else(closed)?;
        let resized = size_of_query(query).filter(|size| *size != *input.size.borrow());
        if let Some(size) = resized {
            input.size.send_replace(size);
        }
        let typed = (!bytes.is_empty()).then_some(Frame::Input(bytes));
        for frame in resized.map(|(columns, rows)| Frame::Resize(columns, rows)).into_iter().chain(typed) {
            let stuck = |_| Failure::new(StatusCode::GATEWAY_TIMEOUT, "The process does not read its input.");
            timeout(INPUT_TIMEOUT, input.frames.send(frame)).await.map_err(stuck)?.map_err(|_| closed())?;
        }
        Ok(())
    }
}

fn size_of_query(query: &str) -> Option<(u16, u16)> {
    screen::size(&field(query, "columns"), &field(query, "rows"))
}

fn exec_uri(query: &str) -> String {
    let pod = Key::new(&kinds::POD, field(query, "namespace"), field(query, "pod"));
    let (container, command) = (field(query, "container"), field(query, "command"));
    let words = if command.trim().is_empty() { SHELL.to_vec() } else { command.split_whitespace().collect() };
    let mut params = url::form_urlencoded::Serializer::new(String::new());
    params.extend_pairs(words.iter().map(|word| ("command", word)));
    params.extend_pairs((!container.is_empty()).then_some(("container", &container)));
    format!("{}/exec?{}&stdin=true&stdout=true&tty=true", object_path(&pod), params.finish())
}

/// An open terminal. Dropping it ends the session.
pub struct Terminal {
    all: Terminals,
    id: String,
    session: LocalSession,
    sizes: watch::Receiver<(u16, u16)>,
    screen: Screen,
}

impl Terminal {
    /// Sends the terminal's id, then updates of its screen, then how it ended.
    pub async fn run(mut self, events: Events) {
        events.send(json!({"id": self.id})).await;
        let (mut is_dirty, mut next_update, mut frames) = (true, Instant::now(), Vec::new());
        let ended = loop {
            tokio::select! {
                biased;
                () = sleep_until(next_update), if is_dirty => {
                    let rest = UPDATE_INTERVAL + SCROLLED_ROW_TIME * self.screen.scrolled_rows();
                    events.send(self.screen.update()).await;
                    (is_dirty, next_update) = (false, Instant::now() + rest);
                    continue;
                }
                Ok(()) = self.sizes.changed() => self.screen.resize(*self.sizes.borrow()),
                _ = self.session.channel.rx.recv_many(&mut frames, MAX_BATCH_FRAMES) => {
                    if let Some(ended) = self.receive(std::mem::take(&mut frames)).await {
                        break ended;
                    }
                }
            }
            is_dirty = true;
        };
        events.send(self.screen.update()).await;
        events.send(json!({"ended": ended})).await;
    }

    /// Interprets a batch of frames, which is empty if the channel has closed. Returns how the session ended, if it did.
    async fn receive(&mut self, frames: Vec<Frame>) -> Option<String> {
        let mut ended = frames.is_empty().then(|| "The connection to the container's machine was lost.".to_owned());
        let mut output = Vec::new();
        for frame in frames {
            match frame {
                Frame::Output(bytes) | Frame::Error(bytes) => output.extend_from_slice(&bytes),
                Frame::Ended(SessionEnd::Exit(code)) => ended = Some(format!("The process exited with code {code}.")),
                Frame::Ended(SessionEnd::Failed(why)) => ended = Some(why),
                Frame::Input(_) | Frame::InputEnd | Frame::Resize(..) => {}
            }
        }
        feed(&mut self.screen, screen::visible_part(&output)).await;
        ended
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        lock(&self.all.0).remove(&self.id);
    }
}

async fn feed(screen: &mut Screen, bytes: &[u8]) {
    let mut started = Instant::now();
    for part in bytes.chunks(FEED_BYTES) {
        screen.feed(part);
        if started.elapsed() >= FEED_SLICE {
            sleep(started.elapsed()).await;
            started = Instant::now();
        }
    }
    tokio::task::yield_now().await;
}
