//! Bounded per-peer queues of outgoing frames. When a queue is full, frames are dropped instead of blocking.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use tokio::sync::Notify;

use skein_base::transport::Lane;

use super::limits;

/// The outgoing frames of one peer.
#[derive(Default)]
pub(super) struct Outbox {
    control: Queue,
    bulk: Queue,
}

#[derive(Default)]
struct Queue {
    frames: Mutex<QueueState>,
    ready: Notify,
}

#[derive(Default)]
struct QueueState {
    open: bool,
    frames: VecDeque<Bytes>,
    bytes: usize,
}

/// Returns the maximum frame size of a lane.
pub(super) fn max_frame_bytes(lane: Lane) -> usize {
    match lane {
        Lane::Control => limits::MAX_CONTROL_FRAME_BYTES,
        Lane::Bulk => limits::MAX_BULK_FRAME_BYTES,
    }
}

impl Outbox {
    /// Discards all queued frames, and sets whether new ones are accepted.
    pub(super) fn set_open(&self, open: bool) {
        for queue in [&self.control, &self.bulk] {
            *queue.lock() = QueueState { open, ..QueueState::default() };
        }
    }

    /// Queues a frame and returns whether it was accepted. An older control frame may be dropped to make space.
    pub(super) fn push(&self, lane: Lane, frame: Bytes) -> bool {
        if frame.len() > max_frame_bytes(lane) {
            return false;
        }
        let queue = self.queue(lane);
        let accepted = queue.lock().push(lane, frame);
        queue.ready.notify_one();
        accepted
    }

    /// Takes the next frame of a lane.
    pub(super) fn pop(&self, lane: Lane) -> Option<Bytes> {
        let mut state = self.queue(lane).lock();
        let frame = state.frames.pop_front()?;
        state.bytes -= frame.len();
        Some(frame)
    }

    /// Waits until a lane has a frame. Supports only one waiter at a time.
    pub(super) async fn ready(&self, lane: Lane) {
        while self.queue(lane).lock().frames.is_empty() {
            self.queue(lane).ready.notified().await;
        }
    }

    fn queue(&self, lane: Lane) -> &Queue {
        match lane {
            Lane::Control => &self.control,
            Lane::Bulk => &self.bulk,
        }
    }
}

impl Queue {
    fn lock(&self) -> MutexGuard<'_, QueueState> {
        self.frames.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl QueueState {
    fn push(&mut self, lane: Lane, frame: Bytes) -> bool {
        let full = match lane {
            Lane::Control => {
                // Drop the oldest: a newer heartbeat supersedes an older one.
                if self.frames.len() >= limits::CONTROL_QUEUE_FRAMES {
                    self.bytes -= self.frames.pop_front().map_or(0, |f| f.len());
                }
                false
            }
            Lane::Bulk => {
                self.frames.len() >= limits::BULK_QUEUE_FRAMES || self.bytes + frame.len() > limits::BULK_QUEUE_BYTES
            }
        };
        if full || !self.open {
            return false;
        }
        self.bytes += frame.len();
        self.frames.push_back(frame);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(n: usize) -> Bytes {
        Bytes::from(n.to_string())
    }

    fn open() -> Outbox {
        let outbox = Outbox::default();
        outbox.set_open(true);
        outbox
    }

    #[test]
    fn control_drops_the_oldest_frames() {
        let outbox = open();
        for n in 0..limits::CONTROL_QUEUE_FRAMES + 10 {
            assert!(outbox.push(Lane::Control, frame(n)));
        }
        assert_eq!(outbox.pop(Lane::Control), Some(frame(10)));
        let left = std::iter::from_fn(|| outbox.pop(Lane::Control)).count();
        assert_eq!(left, limits::CONTROL_QUEUE_FRAMES - 1);
    }

    #[test]
    fn bulk_drops_the_newest_frames_by_number_and_by_bytes() {
        let outbox = open();
        let accepted = (0..limits::BULK_QUEUE_FRAMES + 10).filter(|n| outbox.push(Lane::Bulk, frame(*n))).count();
        assert_eq!(accepted, limits::BULK_QUEUE_FRAMES);
        assert_eq!(outbox.pop(Lane::Bulk), Some(frame(0)));

        let outbox = open();
        let big = Bytes::from(vec![0; limits::MAX_BULK_FRAME_BYTES]);
        let accepted = (0..5).filter(|_| outbox.push(Lane::Bulk, big.clone())).count();
        assert_eq!(accepted, limits::BULK_QUEUE_BYTES / limits::MAX_BULK_FRAME_BYTES);
    }

    #[test]
    fn nothing_is_kept_for_a_peer_that_is_gone() {
        let outbox = open();
        assert!(outbox.push(Lane::Bulk, frame(1)));
        outbox.set_open(false);
        assert_eq!(outbox.pop(Lane::Bulk), None);
        assert!(!outbox.push(Lane::Bulk, frame(2)));
        assert!(!outbox.push(Lane::Control, frame(2)));
        assert_eq!(outbox.pop(Lane::Control), None);
    }

    #[test]
    fn a_frame_over_the_cap_is_refused() {
        let outbox = open();
        assert!(outbox.push(Lane::Control, Bytes::from(vec![0; limits::MAX_CONTROL_FRAME_BYTES])));
        assert!(!outbox.push(Lane::Control, Bytes::from(vec![0; limits::MAX_CONTROL_FRAME_BYTES + 1])));
        assert!(!outbox.push(Lane::Bulk, Bytes::from(vec![0; limits::MAX_BULK_FRAME_BYTES + 1])));
    }
}
