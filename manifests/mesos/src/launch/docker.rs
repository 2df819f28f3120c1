//! Converts `docker.parameters`, which Mesos passes to `docker run` as `--KEY=VALUE`.

use std::net::IpAddr;

use stoa_manifests::kinds::MesosHostEntry;
use stoa_manifests::resources::{CPUS, PIDS};

use super::{SpecDraft, TaskInfoError, non_empty};
use crate::message::{ContainerVolume, DockerParameter, RlimitInfo, SeccompInfo};

/// The supported keys, for the error message.
const SUPPORTED: &str = "add-host, cap-add, cap-drop, cpu-quota, cpus, dns, dns-search, entrypoint, \
    env, hostname, init, ipc=host, label, log-driver=none|json-file|local, log-opt=max-size|max-file, \
    network, pid=host, pids-limit, privileged, read-only, rm, security-opt, shm-size, stop-signal, \
    tmpfs, tty, ulimit, user, volume and workdir";

impl SpecDraft {
    pub(super) fn add_docker_parameter(
        &mut self,
        DockerParameter { key, value, .. }: &DockerParameter,
    ) -> Result<(), TaskInfoError> {
        let added = self.add_parameter(key, value);
        added.map_err(|reason| format!("container.docker.parameters: '{key}': {reason}"))
    }

    fn add_parameter(&mut self, key: &str, value: &str) -> Result<(), String> {
        let own = value.to_owned();
        let flag = value != "false";
        match (key, value) {
            // Labels have no effect in Docker either. They stay in the `TaskInfo`.
            ("label", _) => {}
            // These only keep Docker from storing an ended container and a second copy of its output.
            // Stoa stores neither.
            ("rm", _) | ("log-driver", "none" | "json-file" | "local") => {}
            ("log-opt", _) if value.starts_with("max-size=") || value.starts_with("max-file=") => {}
            ("cpus", _) => self.spec.limits.insert(CPUS, own),
            ("cpu-quota", _) => {
                // Microseconds in Docker's period of 100 ms.
                let quota: u32 = value
                    .parse()
                    .map_err(|_not_a_number| "write a positive number")?;
                self.spec.limits.insert(CPUS, format!("{}m", quota / 100));
            }
            // Unlike Mesos's users, this one is a user of the image.
            ("user", _) => (self.spec.user, self.mesos.user) = (Some(own), None),
            ("env", _) => self.add_docker_variable(value)?,
            ("add-host", _) => self.container.extra_hosts.push(host_entry(value)?),
            ("dns", _) => self.container.nameservers.push(ip_address(value)?),
            ("dns-search", _) => self.container.search_domains.push(domain(value)?),
            ("workdir", _) => self.spec.working_dir = Some(own),
            ("entrypoint", _) => self.set_entrypoint(value)?,
            ("hostname", _) => self.spec.network.get_or_insert_default().hostname = Some(own),
            ("net" | "network", _) => self.set_network(value),
            ("cap-add", _) => {
                let changes = self.security.capabilities.get_or_insert_default();
                changes.add.get_or_insert_default().push(own);
            }
            ("cap-drop", _) => {
                let changes = self.security.capabilities.get_or_insert_default();
                changes.drop.get_or_insert_default().push(own);
            }
            ("privileged", _) => self.security.privileged = Some(flag),
            ("read-only", _) => self.security.read_only_root_filesystem = Some(flag),
            ("security-opt", _) => self.add_security_option(value)?,
            ("init", _) => self.spec.init_process = Some(flag),
            ("tty", _) => self.container.terminal = flag.then(Default::default),
            ("pid", "host") => self.container.host_pid = Some(true),
            ("ipc", "host") => self.container.host_ipc = Some(true),
            ("pids-limit", _) => self.spec.limits.insert(PIDS, own),
            ("stop-signal", _) => {
                self.spec.lifecycle.get_or_insert_default().stop_signal = Some(own)
            }
            ("shm-size", _) => self.add_tmpfs("/dev/shm", Some(quantity(value))),
            ("tmpfs", _) => {
                let (at, options) = value.split_once(':').unwrap_or((value, ""));
                self.add_tmpfs(at, tmpfs_size(options)?);
            }
            ("ulimit", _) => self.add_rlimit(&rlimit(value).ok_or("write NAME=SOFT[:HARD]")?)?,
            ("volume", _) => {
                let volume = volume(value).ok_or("write /HOST-PATH:/PATH[:ro|:rw]")?;
                self.add_volume(&volume)?;
            }
            _ => return Err(format!("Stoa supports only {SUPPORTED}")),
        }
        Ok(())
    }

    /// `NAME` alone passes on a variable of Mesos's Docker executor. Those are the task's own, which
    /// the container already has. The agent's environment is not passed on.
    fn add_docker_variable(&mut self, text: &str) -> Result<(), String> {
        if text.is_empty() || text.starts_with('=') {
            return Err("write NAME or NAME=VALUE".to_owned());
        }
        if let Some((name, value)) = text.split_once('=') {
            self.container.secret_env.retain(|own| own.name != name);
            self.spec.env.insert(name.to_owned(), value.to_owned());
        }
        Ok(())
    }

    /// Replaces the image's entrypoint, or the shell that Mesos puts in its place.
    fn set_entrypoint(&mut self, program: &str) -> Result<(), String> {
        let program = non_empty(program).ok_or("name a program")?;
        match self.spec.command.first_mut() {
            Some(first) => *first = program,
            None => self.spec.command.push(program),
        }
        Ok(())
    }

    fn add_security_option(&mut self, option: &str) -> Result<(), String> {
        match option.replace(':', "=").as_str() {
            "no-new-privileges" | "no-new-privileges=true" => {
                self.security.allow_privilege_escalation = Some(false);
                Ok(())
            }
            "seccomp=unconfined" => self.add_seccomp(&SeccompInfo {
                unconfined: true,
                ..SeccompInfo::default()
            }),
            _ => Err("Stoa supports only no-new-privileges and seccomp=unconfined".to_owned()),
        }
    }
}

/// Parses `NAME:IP` or `NAME=IP`. An IPv6 address may be in brackets.
fn host_entry(text: &str) -> Result<MesosHostEntry, String> {
    let (name, ip) = text.split_once([':', '=']).ok_or("write NAME:IP")?;
    Ok(MesosHostEntry {
        name: domain(name)?,
        ip: ip_address(ip.trim_matches(['[', ']']))?,
    })
}

fn ip_address(text: &str) -> Result<String, String> {
    let address = text.parse::<IpAddr>().map(|address| address.to_string());
    address.map_err(|_invalid| format!("'{text}' is not an IP address"))
}

fn domain(text: &str) -> Result<String, String> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-._".contains(c);
    let name = non_empty(text).filter(|name| name.chars().all(is_allowed));
    name.ok_or_else(|| format!("'{text}' is not a DNS name"))
}

/// Converts a size such as `64m` or `1GB`, whose units are binary, to a quantity.
fn quantity(size: &str) -> String {
    let size = size.to_ascii_uppercase();
    let size = size.trim_end_matches('B').trim_end_matches('I');
    let has_unit = size.ends_with(['K', 'M', 'G', 'T']);
    format!("{size}{}", if has_unit { "i" } else { "" })
}

/// Returns the size among the options of a tmpfs.
fn tmpfs_size(options: &str) -> Result<Option<String>, String> {
    let mut size = None;
    for option in options.split(',') {
        match option.strip_prefix("size=") {
            Some(text) => size = Some(quantity(text)),
            None if matches!(option, "" | "rw" | "nosuid" | "exec") => {}
            None => {
                return Err(format!(
                    "Stoa supports size, rw, nosuid and exec, but not {option}"
                ));
            }
        }
    }
    Ok(size)
}

/// Parses `NAME=SOFT[:HARD]`, where -1 means unlimited.
fn rlimit(text: &str) -> Option<RlimitInfo> {
    let (name, limits) = text.split_once('=')?;
    let (soft, hard) = limits.split_once(':').unwrap_or((limits, limits));
    let number = |text: &str| text.parse::<i64>().ok().map(i64::cast_unsigned);
    Some(RlimitInfo {
        type_: name.to_ascii_uppercase(),
        soft: Some(number(soft)?),
        hard: Some(number(hard)?),
        ..RlimitInfo::default()
    })
}

/// Parses a bind mount. A relative source would name a volume of Docker's own.
fn volume(text: &str) -> Option<ContainerVolume> {
    let (host, rest) = text.split_once(':')?;
    let (at, mode) = rest.split_once(':').unwrap_or((rest, "rw"));
    (host.starts_with('/') && matches!(mode, "ro" | "rw")).then(|| ContainerVolume {
        mode: mode.to_ascii_uppercase(),
        container_path: at.to_owned(),
        host_path: host.to_owned(),
        ..ContainerVolume::default()
    })
}
