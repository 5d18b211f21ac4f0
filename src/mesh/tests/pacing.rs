//! The window for bulk data, on a simulated line with an unlimited queue.

use std::collections::VecDeque;
use std::time::Duration;

use crate::window::Window;

/// Sends for a minute. Returns the share of the line's rate that was used, and the longest wait in its queue.
fn transfer(bytes_per_second: f64, rtt: Duration, min_rtt: Duration) -> (f64, Duration) {
    let (mut window, mut pings, mut total) = (Window::default(), VecDeque::new(), 0);
    let [mut now, mut busy_until, mut longest] = [Duration::ZERO; 3];
    while now.as_secs() < 60 {
        while let bytes @ 1.. = window.available() {
            window.sent(bytes);
            total += bytes;
            busy_until = busy_until.max(now) + Duration::from_secs_f64(bytes as f64 / bytes_per_second);
            longest = longest.max(busy_until - now);
            assert!(window.needs_ping());
            pings.push_back((now, busy_until + rtt, window.mark()));
        }
        let (sent, echoed, mark) = pings.pop_front().unwrap();
        now = echoed;
        window.acknowledge(mark, now - sent, min_rtt);
    }
    (total as f64 / bytes_per_second / busy_until.as_secs_f64(), longest)
}

#[test]
fn window_fills_the_line_but_not_its_queue() {
    for megabits in [1.0, 10.0, 100.0] {
        for rtt in [1, 20, 150, 300].map(Duration::from_millis) {
            let (used, wait) = transfer(megabits * 125e3, rtt, rtt);
            assert!(used > 0.85 && wait.as_millis() < 350, "{megabits} Mbit/s, {rtt:?}: {used}, {wait:?}");
        }
    }
}

#[test]
fn window_recovers_when_the_route_gets_longer() {
    let (used, wait) = transfer(125e3, Duration::from_millis(150), Duration::from_millis(1));
    assert!(used > 0.85 && wait.as_millis() < 350, "{used}, {wait:?}");
}
