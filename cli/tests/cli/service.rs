//! Tests the server and the agent as services: notifications, the journal, permissions and a full
//! disk.

use std::fs::{self, File, Permissions};
use std::net::TcpListener;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::os::unix::net::UnixDatagram;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::geteuid;
use tempfile::TempDir;
use tokio::net::TcpSocket;

use super::{TIMEOUT, captured, piped, run, stoa};

const PROGRAM: &str = env!("CARGO_BIN_EXE_stoa");
const NOBODY: u32 = 65_534;

/// A process for which the test plays systemd. It stops when this is dropped.
struct NotifyingProcess {
    child: Child,
    socket: UnixDatagram,
    dir: TempDir,
}

impl NotifyingProcess {
    fn start(command: &mut Command) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let address = dir.path().join("notify");
        let socket = UnixDatagram::bind(&address).unwrap();
        for path in [dir.path(), address.as_path()] {
            fs::set_permissions(path, Permissions::from_mode(0o777)).unwrap();
        }
        socket.set_read_timeout(Some(TIMEOUT * 2)).unwrap();
        let journal = File::create(dir.path().join("journal")).unwrap();
        let file = journal.metadata().unwrap();
        command.arg("--exit-with-parent").stdin(Stdio::piped());
        command.env("NOTIFY_SOCKET", address).stderr(journal);
        command.env("JOURNAL_STREAM", format!("{}:{}", file.dev(), file.ino()));
        Self {
            child: command.spawn().unwrap(),
            socket,
            dir,
        }
    }

    fn journal(&self) -> String {
        fs::read_to_string(self.dir.path().join("journal")).unwrap()
    }

    fn wait_for(&self, text: &str) {
        let mut buffer = [0; 4_096];
        loop {
            let Ok(length) = self.socket.recv(&mut buffer) else {
                panic!("no {text:?}: {}", self.journal());
            };
            if String::from_utf8_lossy(&buffer[..length]).contains(text) {
                return;
            }
        }
    }

    fn stop(mut self) {
        drop(self.child.stdin.take());
        self.wait_for("STOPPING=1");
        wait_until("an exit", || self.child.try_wait().unwrap().is_some());
        assert!(self.child.wait().unwrap().success(), "{}", self.journal());
    }
}

fn wait_until(what: &str, mut is_done: impl FnMut() -> bool) {
    let start = Instant::now();
    while !is_done() {
        assert!(start.elapsed() < TIMEOUT, "timed out waiting for {what}");
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// A server with the data directory `d`, which keeps its ports across restarts.
struct InstalledServer {
    dir: TempDir,
    api: String,
    peer: String,
    /// Bound and not listening. Without them, another test could get a port while the server is down.
    _reservations: [TcpSocket; 2],
}

impl InstalledServer {
    fn new() -> Self {
        let reservations = [(); 2].map(|()| {
            let socket = TcpSocket::new_v4().unwrap();
            socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
            socket.set_reuseaddr(true).unwrap();
            socket
        });
        let [api, peer] = reservations
            .each_ref()
            .map(|socket| socket.local_addr().unwrap().to_string());
        let dir = tempfile::tempdir().unwrap();
        fs::set_permissions(dir.path(), Permissions::from_mode(0o777)).unwrap();
        Self {
            dir,
            api,
            peer,
            _reservations: reservations,
        }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn line(&self) -> String {
        format!(
            "server --data-dir d --listen {} --peer-listen {}",
            self.api, self.peer
        )
    }

    fn spawn(&self, line: &str) -> NotifyingProcess {
        NotifyingProcess::start(&mut stoa(self.dir.path(), line))
    }

    fn start(&self) -> NotifyingProcess {
        let process = self.spawn(&self.line());
        process.wait_for("STATUS=serving at");
        process.wait_for("READY=1");
        process
    }

    fn succeed(&self, line: &str) -> String {
        let output = run(
            self.dir.path(),
            &format!("--kubeconfig d/kubeconfig {line}"),
        );
        assert_eq!(output.code, Some(0), "{line}: {}", output.err);
        output.out
    }

    /// Returns a command that obeys file permissions, and cannot change the host.
    fn unprivileged(&self, line: &str) -> Command {
        // That user may have no access to the build directory.
        let program = self.path("stoa");
        if !program.exists() && fs::hard_link(PROGRAM, &program).is_err() {
            Command::new("cp")
                .arg(PROGRAM)
                .arg(&program)
                .status()
                .unwrap();
        }
        let mut command = Command::new(program);
        command.args(line.split_whitespace()).uid(ordinary_user());
        command.current_dir(self.dir.path());
        command
    }

    fn fail_to_start(&self) -> String {
        let mut command = self.unprivileged(&self.line());
        let output = captured(&command.arg("--exit-with-parent").output().unwrap());
        assert_eq!(output.code, Some(1), "{}", output.err);
        output.err
    }
}

fn ordinary_user() -> u32 {
    match geteuid().as_raw() {
        0 => NOBODY,
        user => user,
    }
}

fn tree(path: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(path).into_iter().flatten().flatten();
    let below = entries.flat_map(|entry| tree(&entry.path()));
    below.chain([path.to_owned()]).collect()
}

#[test]
fn a_start_that_waits_for_other_hosts_completes_and_names_them() {
    let server = InstalledServer::new();
    server.start().stop();
    let token = fs::read_to_string(server.path("d/tokens/agent")).unwrap();
    let mut agent = server.unprivileged(&format!(
        "agent --name notify --data-dir a --listen 127.0.0.1:0 --kill-tasks-on-exit \
         --server https://{} --token {token}",
        server.api
    ));
    let agent = NotifyingProcess::start(&mut agent);
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let other = InstalledServer::new();
    let first = other.spawn(&format!(
        "{} --pki-dir {} --initial-cluster s1={},s2={}",
        other.line(),
        server.path("d/pki").display(),
        other.peer,
        silent.local_addr().unwrap()
    ));
    first.wait_for("waits for all of s1, s2");
    first.wait_for("READY=1");
    first.stop();
    agent.wait_for("STATUS=waiting for a server");
    agent.wait_for("READY=1");

    let running = server.start();
    agent.wait_for("STATUS=connected to");
    let environment = server.succeed("run --rm -- env");
    assert!(environment.contains("PATH="), "{environment}");
    for name in ["NOTIFY_SOCKET", "JOURNAL_STREAM"] {
        assert!(!environment.contains(name), "{environment}");
    }
    assert!(running.journal().contains("<6> INFO"));
    agent.stop();
    running.stop();
}

#[test]
fn maintenance_keeps_the_owner_and_a_denied_file_is_not_damage() {
    let server = InstalledServer::new();
    let running = server.start();
    server.succeed("snapshot save backup");
    running.stop();
    assert_eq!(
        server.path("backup").metadata().unwrap().mode() & 0o777,
        0o600
    );
    fs::remove_dir_all(server.path("d/store")).unwrap();
    let owner = ordinary_user();
    for path in tree(&server.path("d")) {
        std::os::unix::fs::chown(path, Some(owner), None).unwrap();
    }
    let members = format!("--initial-cluster s1={},s2={}", server.peer, server.api);
    server.succeed(&format!("snapshot restore backup --data-dir d {members}"));
    server.succeed("member recover --data-dir d --yes --force");
    for path in tree(&server.path("d")) {
        assert_eq!(fs::metadata(&path).unwrap().uid(), owner, "{path:?}");
    }

    for (name, mode) in [("log/lock", 0o400), ("log", 0), ("state-a", 0)] {
        let path = server.path("d/store").join(name);
        if !path.exists() {
            fs::write(&path, "").unwrap();
        }
        fs::set_permissions(&path, Permissions::from_mode(mode)).unwrap();
        let error = server.fail_to_start();
        assert!(error.contains(&format!("chown -R {owner} d")), "{error}");
        assert!(!error.contains("Move"), "{error}");
        fs::set_permissions(&path, Permissions::from_mode(0o777)).unwrap();
    }
}

#[test]
#[ignore = "system tier: needs user namespaces"]
fn a_server_starts_on_a_full_disk_and_renews_its_files_later() {
    let server = InstalledServer::new();
    let running = server.start();
    let object = "{apiVersion: v1, kind: ConfigMap, metadata: {name: old}}";
    piped(
        server.dir.path(),
        "--kubeconfig d/kubeconfig apply -f -",
        object,
    );
    running.stop();

    let script = r#"mkdir full && mount -t tmpfs -o size=256m none full && cp -r d full &&
        cd full && ! cat /dev/zero >filler && exec "$@""#;
    let mut command = Command::new("unshare");
    command.args(["-rm", "sh", "-c", script, "sh", PROGRAM]);
    command
        .args(server.line().split(' '))
        .env_remove("RUST_LOG");
    let running = NotifyingProcess::start(command.current_dir(server.dir.path()));
    running.wait_for("STATUS=serving at");
    server.succeed("delete configmap old");
    assert!(running.journal().contains("<4> WARN"));

    let disk = PathBuf::from(format!("/proc/{}/cwd", running.child.id()));
    fs::remove_file(disk.join("filler")).unwrap();
    for name in ["d/kubeconfig", "d/tokens/server"] {
        let old = fs::read(server.path(name)).unwrap();
        wait_until(name, || fs::read(disk.join(name)).unwrap() != old);
    }
    running.stop();
}
