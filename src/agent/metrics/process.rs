//! The standard `process_*` metrics of the agent, read from procfs.

use std::fs;

use nix::sys::resource::{Resource, getrlimit};

use skein_io::metrics::Metrics;

/// The unit of times in procfs (`USER_HZ`), which is the same on all supported architectures.
const TICKS_PER_SECOND: f64 = 100.0;

/// Returns the metrics that can be read.
pub(super) fn metrics() -> Metrics {
    let (mut metrics, read) = (Metrics::default(), |path| fs::read_to_string(path).unwrap_or_default());
    let (stat, status) = (read("/proc/self/stat"), read("/proc/self/status"));
    // Fields are numbered as in proc_pid_stat(5). The second, the command, may contain spaces.
    let seconds = |field: usize| {
        Some(stat.rsplit_once(')')?.1.split_whitespace().nth(field - 3)?.parse::<f64>().ok()? / TICKS_PER_SECOND)
    };
    if let Some((user, system)) = seconds(14).zip(seconds(15)) {
        metrics.counter("process_cpu_seconds_total", "User and system CPU time.").add(&[], user + system);
    }
    let started = number(&read("/proc/stat"), "btime").zip(seconds(22)).map(|(boot, since)| boot + since);
    let bytes = |name| number(&status, name).map(|kib| kib * 1_024.0);
    let limit = getrlimit(Resource::RLIMIT_NOFILE).ok().map(|(soft, _)| soft as f64);
    for (name, help, value) in [
        ("process_start_time_seconds", "The Unix time at which the process started.", started),
        ("process_resident_memory_bytes", "Resident memory.", bytes("VmRSS:")),
        ("process_virtual_memory_bytes", "Virtual memory.", bytes("VmSize:")),
        ("process_threads", "Threads of the operating system.", number(&status, "Threads:")),
        ("process_open_fds", "Open file descriptors.", fs::read_dir("/proc/self/fd").ok().map(|it| it.count() as f64)),
        ("process_max_fds", "The limit on open file descriptors.", limit),
    ] {
        if let Some(value) = value {
            metrics.gauge(name, help).add(&[], value);
        }
    }
    metrics
}

/// Returns the number on the line that starts with `name`.
fn number(text: &str, name: &str) -> Option<f64> {
    text.lines().find_map(|line| line.strip_prefix(name))?.split_whitespace().next()?.parse().ok()
}
