//! The real HAProxy in front of the servers, with the configuration that the manual recommends.

use std::ffi::OsString;
use std::path::PathBuf;

use rustix::process::{Pid, Signal, kill_process};

use crate::process::{ProcessSpec, TestProcess};
use crate::{TestError, TestResult};

/// The configuration in `docs/operate/load-balancer.md`. A test compares the two.
pub const API_CONFIG: &str = "\
global
    user haproxy
    hard-stop-after 1m

defaults
    mode tcp
    option tcpka
    option redispatch 1
    timeout connect 2s
    timeout check 3s
    timeout client 4h
    timeout server 4h
    timeout client-fin 30s
    timeout server-fin 30s
    default-server on-marked-down shutdown-sessions

listen api
    bind :7443
    balance roundrobin
    option httpchk
    http-check send meth GET uri /readyz?exclude=store-log-space
    default-server check check-ssl verify none inter 1s fall 3 rise 2
    server s1 10.0.0.1:7443
    server s2 10.0.0.2:7443
    server s3 10.0.0.3:7443
";

/// What that page adds for the Mesos port.
pub const MESOS_CONFIG: &str = "\
listen mesos
    bind :5050
    balance source
    stick-table type ipv6 size 10k
    stick on src
    server s1 10.0.0.1:5050 track api/s1
    server s2 10.0.0.2:5050 track api/s2
    server s3 10.0.0.3:5050 track api/s3
";

/// A server behind the load balancer.
#[derive(Clone, Debug)]
pub struct HaproxyBackend {
    /// The server's name.
    pub name: String,
    /// `host:port` of its API.
    pub api: String,
    /// `host:port` of its Mesos listener.
    pub mesos: Option<String>,
}

/// Where HAProxy runs, and what replaces the examples in its configuration.
#[derive(Clone, Debug, Default)]
pub struct HaproxyOptions {
    /// An existing directory, for `haproxy.cfg` and `haproxy.log`.
    pub dir: PathBuf,
    /// The file of its network namespace, such as `/run/netns/NAME`. By default the caller's.
    pub netns: Option<PathBuf>,
    /// `host:port` at which it serves the API.
    pub api: String,
    /// `host:port` at which it serves the Mesos port, if it does.
    pub mesos: Option<String>,
    /// The servers.
    pub backends: Vec<HaproxyBackend>,
    /// Further texts of the configuration and their replacements, such as `roundrobin` and `first`.
    pub replacements: Vec<(String, String)>,
}

/// A running HAProxy. Dropping it kills it.
#[derive(Debug)]
pub struct Haproxy {
    options: HaproxyOptions,
    process: TestProcess,
}

impl Haproxy {
    /// Starts HAProxy. It does not wait until it listens.
    ///
    /// # Errors
    /// Fails if the configuration cannot be written, or the program cannot be started.
    pub fn start(options: HaproxyOptions) -> TestResult<Self> {
        let mut args: Vec<OsString> = vec!["-W".into(), "-db".into(), "-f".into()];
        args.push(options.write_config()?.into());
        let mut program = installed_program();
        if let Some(netns) = &options.netns {
            let enter = format!("--net={}", netns.display());
            args.splice(..0, [enter.into(), program.into()]);
            program = "nsenter".into();
        }
        let log = options.dir.join("haproxy.log");
        let process = TestProcess::start(ProcessSpec { program, args, log })?;
        Ok(Self { options, process })
    }

    /// Replaces the servers and reloads, as `systemctl reload haproxy` does. It does not wait for
    /// the new process. HAProxy ignores the signal while it starts or reloads.
    ///
    /// # Errors
    /// Fails if HAProxy has exited, or the configuration cannot be written.
    pub fn set_backends(&mut self, backends: Vec<HaproxyBackend>) -> TestResult<()> {
        self.ensure_alive()?;
        self.options.backends = backends;
        self.options.write_config()?;
        let pid = self.process.pid();
        let pid = pid.and_then(|id| Pid::from_raw(id.cast_signed()));
        let pid = pid.ok_or_else(|| TestError::new("HAProxy is not running"))?;
        Ok(kill_process(pid, Signal::USR2)?)
    }

    /// Checks that HAProxy has not exited.
    ///
    /// # Errors
    /// Fails with its exit status and the tail of its log.
    pub fn ensure_alive(&mut self) -> TestResult<()> {
        self.process.ensure_alive()
    }
}

impl HaproxyOptions {
    fn write_config(&self) -> TestResult<PathBuf> {
        let api = |one: &HaproxyBackend| Some(format!("{} {}", one.name, one.api));
        let mut text = self.section(API_CONFIG, &self.api, api);
        if let Some(listen) = &self.mesos {
            let mesos = |one: &HaproxyBackend| {
                let name = &one.name;
                Some(format!("{name} {} track api/{name}", one.mesos.as_ref()?))
            };
            text += &self.section(MESOS_CONFIG, listen, mesos);
        }
        for (from, to) in &self.replacements {
            text = text.replace(from, to);
        }
        let path = self.dir.join("haproxy.cfg");
        std::fs::write(&path, text)?;
        Ok(path)
    }

    /// Returns the example with this listen address, and a `server` line for each backend.
    fn section(
        &self,
        example: &str,
        listen: &str,
        server: impl Fn(&HaproxyBackend) -> Option<String>,
    ) -> String {
        let lines = example.lines().filter_map(|line| {
            match line.split_whitespace().next() {
                // Only root can change the user.
                Some("server" | "user") => None,
                Some("bind") => Some(format!("    bind {listen}\n")),
                Some(_) | None => Some(format!("{line}\n")),
            }
        });
        let servers = self.backends.iter().filter_map(server);
        let servers = servers.map(|one| format!("    server {one}\n"));
        lines.chain(servers).collect()
    }
}

/// Debian installs HAProxy in a directory that is only in root's `PATH`.
fn installed_program() -> PathBuf {
    let debian = PathBuf::from("/usr/sbin/haproxy");
    if debian.is_file() {
        debian
    } else {
        "haproxy".into()
    }
}
