//! An isolated test host: a network namespace with its own dockerd, and a second namespace as the outside network.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

/// Environment variable that passes the test directory to the inner test.
pub const DIR: &str = "SKEIN_CONTRACT_FOLDER";
/// Environment variable that passes the outside namespace's path to the inner test.
pub const OUTSIDE: &str = "SKEIN_CONTRACT_OUTSIDE";
/// The addresses of the host and of the outside peer.
pub const ADDRESSES: (&str, &str) = ("10.203.0.1", "10.203.0.254");
/// A second name of the daemon's runtime.
pub const RUNTIME: &str = "second";

const TEST_TIMEOUT: Duration = Duration::from_secs(600);

/// Returns whether `testnet/engine` has put Podman in the place of dockerd.
pub fn is_podman() -> bool {
    std::env::var_os("SKEIN_PODMAN_SERVICE").is_some()
}

/// A test host, torn down on drop.
pub struct TestHost {
    name: String,
    dir: tempfile::TempDir,
    daemon: Option<Child>,
}

impl TestHost {
    /// Creates the namespaces and links, and starts the daemon.
    pub fn new() -> Self {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let name = format!("skc{}-{}", std::process::id(), COUNT.fetch_add(1, Ordering::Relaxed));
        let dir = tempfile::Builder::new().prefix("skc").tempdir().expect("a temporary directory");
        let mut host = Self { name, dir, daemon: None };
        host.create_network();
        host.daemon = Some(start_daemon(host.dir.path(), &["nsenter", &host.enter()]));
        host
    }

    fn enter(&self) -> String {
        format!("--net=/run/netns/{}", self.name)
    }

    fn create_network(&self) {
        let (n, out) = (&self.name, format!("{}-out", self.name));
        let (here, there) = ADDRESSES;
        ip(&format!("netns add {n}"));
        ip(&format!("netns add {out}"));
        ip(&format!("link add eth0 netns {n} type veth peer name eth0 netns {out}"));
        for (namespace, address) in [(n, here), (&out, there)] {
            ip(&format!("-n {namespace} link set lo up"));
            ip(&format!("-n {namespace} addr add {address}/24 dev eth0"));
            ip(&format!("-n {namespace} link set eth0 up"));
        }
        ip(&format!("-n {n} route add default via {there}"));
        if is_podman() {
            // As dockerd does.
            ip(&format!("netns exec {n} iptables -P FORWARD DROP"));
        }
    }

    /// Runs an ignored test of this binary in the namespace.
    pub fn run(self, test: &str) {
        let program = std::env::current_exe().expect("the path of this test");
        let mut inner = Command::new("nsenter")
            .arg(self.enter())
            .arg(program)
            .args(["--exact", test, "--ignored", "--nocapture", "--test-threads=1"])
            .env(DIR, self.dir.path())
            .env(OUTSIDE, format!("/run/netns/{}-out", self.name))
            // Hide the inner harness's test counts on stdout. Scenarios write to stderr.
            .stdout(Stdio::null())
            .spawn()
            .expect("nsenter runs");
        let status = wait(&mut inner, TEST_TIMEOUT);
        let passed = status.is_some_and(|s| s.success());
        assert!(passed, "{test} failed; the end of the daemon's log:\n{}", log_tail(self.dir.path()));
    }
}

impl Drop for TestHost {
    fn drop(&mut self) {
        // Containers outlive their daemon. The inner test may have replaced the daemon, so use the PID file to find it.
        if !answers(&socket(self.dir.path())) {
            self.daemon = Some(spawn_daemon(self.dir.path(), &["nsenter", &self.enter()]));
            let _ = await_daemon(self.dir.path());
        }
        remove_containers(&socket(self.dir.path()));
        stop_daemon(self.dir.path(), nix::sys::signal::Signal::SIGTERM);
        if let Some(mut child) = self.daemon.take() {
            let _ = child.wait();
        }
        unmount_below(self.dir.path());
        for namespace in [self.name.clone(), format!("{}-out", self.name)] {
            let _ = Command::new("ip").args(["netns", "del", &namespace]).status();
        }
    }
}

/// The daemon's socket.
pub fn socket(dir: &Path) -> PathBuf {
    dir.join("docker.sock")
}

/// Starts a dockerd in `dir`, prefixed by the `wrapper` command, and waits until it responds.
pub fn start_daemon(dir: &Path, wrapper: &[&str]) -> Child {
    let child = spawn_daemon(dir, wrapper);
    assert!(await_daemon(dir), "dockerd does not answer:\n{}", log_tail(dir));
    child
}

fn await_daemon(dir: &Path) -> bool {
    let deadline = Instant::now() + Duration::from_secs(60);
    while Instant::now() < deadline {
        if answers(&socket(dir)) {
            return true;
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    false
}

fn spawn_daemon(dir: &Path, wrapper: &[&str]) -> Child {
    let log = fs::OpenOptions::new().create(true).append(true).open(dir.join("log")).expect("a log");
    let mut words: Vec<String> = wrapper.iter().map(|w| (*w).to_owned()).collect();
    // The soft limit is that of a systemd service.
    words.extend(
        ["prlimit", "--nofile=1024:", "dockerd", "--live-restore", "--userland-proxy=false"].map(str::to_owned),
    );
    words.push(format!("--add-runtime={RUNTIME}=runc"));
    for (flag, path) in [("--data-root", "data"), ("--exec-root", "exec"), ("--pidfile", "pid")] {
        words.extend([flag.to_owned(), dir.join(path).display().to_string()]);
    }
    words.extend(["-H".to_owned(), format!("unix://{}", socket(dir).display())]);
    Command::new(&words[0])
        .args(&words[1..])
        .stdin(Stdio::null())
        .stdout(log.try_clone().expect("a log"))
        .stderr(log)
        .spawn()
        .expect("dockerd runs")
}

fn answers(socket: &Path) -> bool {
    with_docker(socket, async |docker| docker.ping().await.is_ok()).unwrap_or(false)
}

/// Runs a closure with a Docker client; `None` if the daemon is unreachable.
pub fn with_docker<T>(socket: &Path, f: impl AsyncFnOnce(bollard::Docker) -> T) -> Option<T> {
    let docker =
        bollard::Docker::connect_with_unix(&socket.display().to_string(), 60, bollard::API_DEFAULT_VERSION).ok()?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async { Some(f(docker.negotiate_version().await.ok()?).await) })
}

/// Stops the daemon named by the PID file, and waits for it and its containerd to exit. Containers keep running.
pub fn stop_daemon(dir: &Path, signal: nix::sys::signal::Signal) {
    let of = |file: &str| {
        let text = fs::read_to_string(dir.join(file)).unwrap_or_default();
        text.trim().parse().ok().map(nix::unistd::Pid::from_raw)
    };
    let (daemon, containerd) = (of("pid"), of("exec/containerd/containerd.pid"));
    if let Some(pid) = daemon {
        let _ = nix::sys::signal::kill(pid, signal);
    }
    // The next daemon would otherwise try to reuse a containerd that is still exiting.
    for pid in [daemon, containerd].into_iter().flatten() {
        let deadline = Instant::now() + Duration::from_secs(20);
        while is_alive(pid) && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(20));
        }
    }
    for file in ["pid", "exec/containerd/containerd.pid"] {
        let _ = fs::remove_file(dir.join(file));
    }
}

/// Returns whether a process is alive. A zombie counts as dead, since its parent may be another process.
fn is_alive(pid: nix::unistd::Pid) -> bool {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    stat.rsplit(") ").next().is_some_and(|rest| !rest.is_empty() && !rest.starts_with('Z'))
}

fn remove_containers(socket: &Path) {
    use bollard::query_parameters::{ListContainersOptionsBuilder, RemoveContainerOptionsBuilder};
    with_docker(socket, async |docker| {
        let all = ListContainersOptionsBuilder::default().all(true).build();
        let mut containers = docker.list_containers(Some(all)).await.unwrap_or_default();
        // Podman removes a pause container only after the others of its pod.
        containers.sort_by_key(|it| it.image.as_ref().is_some_and(|image| image.contains("skein/pause")));
        for container in containers {
            let force = RemoveContainerOptionsBuilder::default().force(true).v(true).build();
            let _ = docker.remove_container(&container.id.unwrap_or_default(), Some(force)).await;
        }
    });
}

fn unmount_below(dir: &Path) {
    let table = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    let points = table.lines().filter_map(|l| l.split(' ').nth(4)).filter(|p| Path::new(p).starts_with(dir));
    for point in points.collect::<Vec<_>>().into_iter().rev() {
        let _ = nix::mount::umount2(point, nix::mount::MntFlags::MNT_DETACH);
    }
}

fn log_tail(dir: &Path) -> String {
    let log = fs::read_to_string(dir.join("log")).unwrap_or_default();
    let lines: Vec<_> = log.lines().collect();
    lines[lines.len().saturating_sub(20)..].join("\n")
}

fn ip(words: &str) {
    let status = Command::new("ip").args(words.split(' ')).status().expect("ip runs");
    assert!(status.success(), "ip {words}: {status}");
}

fn wait(child: &mut Child, limit: Duration) -> Option<std::process::ExitStatus> {
    let deadline = Instant::now() + limit;
    while Instant::now() < deadline {
        if let Ok(Some(status)) = child.try_wait() {
            return Some(status);
        }
        std::thread::sleep(Duration::from_millis(100));
    }
    let _ = child.kill();
    None
}
