//! A container's command, environment, working directory and stop signal.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::ContainerPort;
use stoa_manifests::signal::parse_signal;

use super::PlanContext;
use super::expand::expand;
use super::files::SANDBOX;
use crate::spec::MESOS_SANDBOX;

/// The default stop signal.
pub(super) const SIGTERM: i32 = 15;

/// The kernel's size limit for one argument.
const ARG_BYTES_MAX: usize = 128 << 10;

/// The kernel's size limit for all arguments. It also keeps variable expansion from exhausting
/// memory.
pub(super) const ARGS_BYTES_MAX: usize = 6 << 20;

/// The default `PATH` for an image that sets none.
const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Returns one environment variable per named port, such as `PORT_WEB` for `web`. Each value is the
/// port number at which clients reach the task.
pub fn port_variables(ports: &[ContainerPort]) -> impl Iterator<Item = (String, String)> {
    ports.iter().filter_map(|port| {
        let name = port.name.as_ref()?.to_ascii_uppercase().replace('-', "_");
        let number = port.host_port.filter(|port| *port != 0);
        let number = number.unwrap_or(port.container_port);
        Some((format!("PORT_{name}"), number.to_string()))
    })
}

impl PlanContext<'_> {
    /// Returns the program and its arguments. The task's `command` replaces the image's entrypoint
    /// and cmd; `args` alone replaces only the cmd.
    pub(super) fn command(&self, env: &BTreeMap<String, String>) -> Result<Vec<String>, String> {
        let container = &self.container.spec;
        let command = container.command.as_deref().unwrap_or_default();
        let args = container.args.as_deref().unwrap_or_default();
        let config = self.image.map(|image| &image.config);
        let (entry, cmd) = match config {
            Some(config) if command.is_empty() => (&config.entrypoint[..], &config.cmd[..]),
            Some(_) | None => (command, Default::default()),
        };
        let rest = if args.is_empty() { cmd } else { args };
        let entry = entry.iter().map(|word| (word, !command.is_empty()));
        let rest = rest.iter().map(|word| (word, !args.is_empty()));
        let mut words = Vec::new();
        let mut bytes = 0;
        let value = |name: &str| {
            let value = env.get(name)?;
            if !self.is_expandable(name) {
                return None;
            }
            Some(value.as_str())
        };
        for (word, is_own) in entry.chain(rest) {
            // Variables are not expanded in the image's own entrypoint and cmd.
            let word = if is_own {
                expand(&self.mark_items(word), value)
            } else {
                Some(word.clone())
            };
            let word = word.filter(|word| word.len() <= ARG_BYTES_MAX);
            bytes += word.as_ref().map_or(0, String::len);
            if bytes <= ARGS_BYTES_MAX
                && let Some(word) = word
            {
                words.push(word);
            } else {
                let reason =
                    "the kernel allows 128 KiB for one argument, and 6 MiB for all arguments";
                return Err(format!(
                    "its command is too long after variable expansion: {reason}"
                ));
            }
        }
        if words.first().is_none_or(String::is_empty) {
            return Err(match self.image {
                Some(image) => format!(
                    "the image {} names no command; set the task's command",
                    image.name
                ),
                None => "spec.command: names no program".to_owned(),
            });
        }
        Ok(words)
    }

    /// Whether `$(name)` in the command refers to a variable. In a Pod, the variables of the image
    /// and `HOSTNAME` do not count, because the kubelet does not know them.
    fn is_expandable(&self, name: &str) -> bool {
        if self.pod.pod.is_none() {
            return true;
        }
        let Some(image) = self.image else {
            return true;
        };

        let declared = self.prepared.env.get(&self.container.spec.name);
        let is_from_runtime = matches!(name, "PATH" | "HOSTNAME")
            || image.config.env.iter().any(|(own, _)| own == name);
        !is_from_runtime || declared.is_some_and(|env| env.contains_key(name))
    }

    /// Returns the whole environment. Later sources override earlier ones: the image, the ports,
    /// the task, and finally Stoa's `STOA_*` variables.
    pub(super) fn env(&self) -> BTreeMap<String, String> {
        let mut env = BTreeMap::new();
        match self.image {
            Some(image) => {
                env.insert("PATH".to_owned(), DEFAULT_PATH.to_owned());
                env.extend(image.config.env.iter().cloned());
            }
            None => {
                let user = self.namespace_user().map(|_| ["USER", "LOGNAME", "SHELL"]);
                let basic = ["PATH", "HOME"]
                    .into_iter()
                    .chain(user.into_iter().flatten());
                let basic = basic.filter_map(|name| Some((name, self.spec.env.get(name)?)));
                env.extend(basic.map(|(name, value)| (name.to_owned(), value.clone())));
            }
        }
        if let Some(hostname) = &self.pod.hostname {
            env.insert("HOSTNAME".to_owned(), hostname.clone());
        }
        env.extend(self.spec.peer_variables.clone());
        env.extend(port_variables(&self.prepared.ports));
        match self.prepared.env.get(&self.container.spec.name) {
            Some(prepared) => env.extend(prepared.clone()),
            None => env.extend(self.literal_env()),
        }
        self.add_index_variables(&mut env);
        let stoa_env = self.spec.env.iter();
        let stoa_env = stoa_env.filter(|(name, _)| name.starts_with("STOA_"));
        env.extend(stoa_env.map(|(name, value)| (name.clone(), value.clone())));
        self.add_item_variable(&mut env);
        if self.has_sandbox() {
            let sandbox = self.sandbox().display().to_string();
            env.insert("STOA_SANDBOX".to_owned(), sandbox);
        } else {
            env.remove("STOA_SANDBOX");
        }
        env
    }

    /// Returns the container's environment variables that have a literal value. They are used if no
    /// environment was prepared for the container.
    fn literal_env(&self) -> BTreeMap<String, String> {
        let named = self.container.spec.env.iter().flatten();
        let plain = named.filter_map(|variable| {
            let value = variable.value.clone()?;
            Some((variable.name.clone(), value))
        });
        plain.collect()
    }

    /// Whether the process sees the sandbox. The image of a Pod does only if files are fetched into
    /// the sandbox, or sent.
    pub(super) fn has_sandbox(&self) -> bool {
        self.image.is_none()
            || self.pod_settings().is_none()
            || !self.spec.files.is_empty()
            || self.has_sent_files()
    }

    /// Returns the sandbox path as the process sees it.
    pub(super) fn sandbox(&self) -> &Path {
        match self.image {
            Some(_) if self.spec.mesos.is_some() => Path::new(MESOS_SANDBOX),
            Some(_) => Path::new(SANDBOX),
            None => &self.spec.sandbox,
        }
    }

    pub(super) fn working_dir(&self) -> PathBuf {
        let wanted = self.container.spec.working_dir.as_deref();
        match self.image {
            Some(_) if wanted.is_none() && self.has_sent_files() => self.sandbox().to_path_buf(),
            Some(image) => match wanted.unwrap_or(&image.config.working_dir) {
                "" if self.spec.mesos.is_some() => self.sandbox().to_path_buf(),
                dir => Path::new("/").join(dir),
            },
            None => wanted.map_or_else(
                || self.spec.sandbox.clone(),
                |wanted| self.spec.sandbox.join(wanted),
            ),
        }
    }

    pub(super) fn stop_signal(&self) -> Result<i32, String> {
        let lifecycle = self.container.spec.lifecycle.as_ref();
        let own = lifecycle.and_then(|lifecycle| lifecycle.stop_signal.as_deref());
        let from_image = self.image.map(|image| image.config.stop_signal.as_str());
        let named = own.or(from_image).filter(|name| !name.is_empty());
        named.map_or(Ok(SIGTERM), |name| {
            parse_signal(name).ok_or_else(|| {
                format!("there is no signal {name:?}; set lifecycle.stopSignal, e.g. to SIGTERM")
            })
        })
    }
}
