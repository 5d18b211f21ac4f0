//! Passes messages from a thread to a task through the runtime's I/O driver.
//!
//! A channel would wake whichever worker fell asleep last, and that one wakes another to look for more work. Each write
//! would then be answered on a different thread, with cold caches. A pipe wakes only the worker that polls the sockets,
//! which is usually the one that read the request.

use std::io::{self, Write as _};
use std::sync::mpsc::sync_channel;

use tokio::io::AsyncReadExt as _;
use tokio::net::unix::pipe;
use tokio::sync::mpsc;

use skein_io::task;

/// Returns a blocking function that sends to `target`, in order. It discards the message if `target` is closed. The
/// forwarding task ends when the function is dropped.
///
/// # Errors
/// Fails if the pipe cannot be created.
pub fn relay<T: Send + 'static>(target: mpsc::Sender<T>) -> io::Result<impl FnMut(T) + Send> {
    let ((reader, mut writer), (sender, queue)) = (io::pipe()?, sync_channel(target.max_capacity()));
    let mut reader = pipe::Receiver::from_owned_fd(reader.into())?;
    task::spawn(async move {
        // One byte stands for one message, so the pipe never fills.
        while let Ok(count @ 1..) = reader.read(&mut [0; 64]).await {
            for _ in 0..count {
                let message = queue.try_recv().expect("a message is queued before its byte is written");
                target.send(message).await.ok();
            }
        }
    });
    Ok(move |message| {
        if sender.send(message).is_ok() {
            writer.write_all(&[0]).ok();
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn all_messages_arrive_in_order_before_the_channel_closes() {
        let (sender, mut receiver) = mpsc::channel(100);
        let send = relay(sender).unwrap();
        std::thread::spawn(move || (0..5_000).for_each(send));
        for expected in (0..5_000).map(Some).chain([None]) {
            assert_eq!(receiver.recv().await, expected);
        }
    }
}
