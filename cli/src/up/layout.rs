//! The files in the data directory of `stoa up`.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{
    DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt, fchown, lchown,
};
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use rustix::process::geteuid;
use stoa_manifests::codec;

use super::ownership;
use super::plan::{AGENTS_MAX, LocalClusterPlan};
use crate::exit::{CliError, CliResult};
use crate::local_dirs::{UP_DATA_DIR, sudo_user};
use crate::quote::quoted;

const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Makes git ignore the whole directory, which has the cluster's keys.
const GITIGNORE: &[u8] = b"*\n";

/// Paths within the data directory.
#[derive(Clone, Debug)]
pub(crate) struct UpDataDir {
    root: PathBuf,
}

impl UpDataDir {
    /// Creates the directory and makes its path absolute, for use by children and in messages.
    pub(crate) fn new(root: &Path) -> CliResult<Self> {
        let given = Self {
            root: root.to_owned(),
        };
        let create = || {
            fs::create_dir_all(root)?;
            // The logs name every tenant's objects, and tenants' commands run on this host.
            let mut logs = DirBuilder::new();
            logs.recursive(true).mode(0o700).create(given.logs())?;
            // 0.5.0 has left the directory open. Another user's is refused later, with the remedy.
            let _is_not_own = fs::set_permissions(given.logs(), fs::Permissions::from_mode(0o700));
            let root = root.canonicalize()?;
            ownership::share_directory(&root)?;
            io::Result::Ok(Self { root })
        };
        let layout = create().map_err(|e| given.unusable().with_cause(e))?;
        layout.share(&layout.logs())?;
        if layout.is_exclusive() && !layout.gitignore().exists() {
            // A cluster also starts on a full disk.
            let _repeated_at_next_start = layout.write_file(&layout.gitignore(), GITIGNORE, 0o644);
        }
        Ok(layout)
    }

    /// Returns the paths in a directory that may not exist.
    pub(super) fn at(root: &Path) -> Self {
        let in_parent = || {
            let absolute = std::path::absolute(root).ok()?;
            Some(
                absolute
                    .parent()?
                    .canonicalize()
                    .ok()?
                    .join(absolute.file_name()?),
            )
        };
        let real = root.canonicalize().ok().or_else(in_parent);
        Self {
            root: real.unwrap_or_else(|| root.to_owned()),
        }
    }

    /// Whether the directory is only the cluster's, so that it can be ignored and hidden as a whole.
    pub(super) fn is_exclusive(&self) -> bool {
        self.root.ends_with(UP_DATA_DIR) || ownership::has_only_own_entries(&self.root)
    }

    fn gitignore(&self) -> PathBuf {
        self.root.join(".gitignore")
    }

    /// If the directory is a copy, makes it a cluster of its own. Call it with the directory locked.
    pub(super) fn detach_copy(&self) -> CliResult {
        let Some(mut plan) = self.load_plan()? else {
            return Ok(());
        };
        let original = plan.dir.take().map(|dir| Self::at(&dir));
        if !original.is_some_and(|it| it.root != self.root && it.has_plan()) {
            return Ok(());
        }
        for dir in self.agent_dirs().iter().filter(|dir| dir.is_dir()) {
            stoa_agent::detach_copy(dir).map_err(|e| self.unusable().with_cause(e))?;
        }
        // The next start chooses a name, and writes a kubeconfig for it.
        let _is_absent = fs::remove_file(self.kubeconfig());
        plan.name.clear();
        self.save_plan(&plan)
    }

    /// Returns the error for a file that cannot be read or written.
    pub(super) fn unusable(&self) -> CliError {
        CliError::new(format!(
            "cannot use the data directory {}",
            self.root.display()
        ))
        .hint("choose another with --data-dir")
    }

    /// Returns the `stoa` command with this verb for this cluster.
    pub(super) fn command(&self, verb: &str) -> String {
        format!("stoa {verb} --data-dir {}", quoted(&self.root))
    }

    /// Returns the data directory.
    pub(crate) fn root(&self) -> &Path {
        &self.root
    }

    /// Returns the log directory.
    pub(crate) fn logs(&self) -> PathBuf {
        self.root.join("logs")
    }

    /// Returns the log file of one process.
    pub(crate) fn log(&self, name: &str) -> PathBuf {
        self.logs().join(format!("{name}.log"))
    }

    /// Returns the data directory of one process.
    pub(crate) fn data(&self, name: &str) -> PathBuf {
        self.root.join(name)
    }

    /// Returns the data directories of the agents that `up` has ever started. An agent that the user
    /// has started has no log here.
    pub(super) fn agent_dirs(&self) -> Vec<PathBuf> {
        let names = (1..=AGENTS_MAX).map(|number| format!("a{number}"));
        let started = names.filter(|name| self.log(name).exists());
        started.map(|name| self.data(&name)).collect()
    }

    /// Returns the directory of the shared CA.
    pub(crate) fn pki(&self) -> PathBuf {
        self.root.join("pki")
    }

    /// Returns the path of the administrator's kubeconfig.
    pub(crate) fn kubeconfig(&self) -> PathBuf {
        self.root.join("kubeconfig")
    }

    /// Returns the shell command that points `stoa` and kubectl at this cluster.
    pub(crate) fn export_command(&self) -> String {
        let path = self.kubeconfig();
        // KUBECONFIG is a colon-separated list.
        let listed = path.as_os_str().as_encoded_bytes().contains(&b':');
        let variable = if listed {
            "STOA_KUBECONFIG"
        } else {
            "KUBECONFIG"
        };
        format!("export {variable}={}", quoted(path))
    }

    /// Returns the lines that say where the logs and the kubeconfig are.
    pub(super) fn locations(&self) -> String {
        let logs = quoted(self.logs());
        let kubeconfig = self.kubeconfig();
        format!(
            "  logs        {logs}/*.log\n  kubeconfig  {}",
            kubeconfig.display()
        )
    }

    /// Returns the files at the top of the directory, the plan last.
    pub(super) fn files(&self) -> Vec<PathBuf> {
        let is_own = |file: &PathBuf| fs::read(file).is_ok_and(|text| text == GITIGNORE);
        let own = [
            self.kubeconfig(),
            self.pid_file(),
            self.root.join("lock"),
            self.plan_file(),
        ];
        Some(self.gitignore())
            .filter(is_own)
            .into_iter()
            .chain(own)
            .collect()
    }

    /// Whether a cluster has been created here. An unreadable directory may have one.
    pub(super) fn has_plan(&self) -> bool {
        self.plan_file()
            .try_exists()
            .unwrap_or_else(|e| e.kind() != ErrorKind::NotADirectory && self.root.is_dir())
    }

    pub(super) fn plan_file(&self) -> PathBuf {
        self.root.join("cluster.json")
    }

    /// Returns the file that shows which process runs the cluster (`running.rs`).
    pub(super) fn pid_file(&self) -> PathBuf {
        self.root.join("pid")
    }

    /// Opens or creates a file for a lock.
    pub(super) fn open_lock(&self, path: &Path) -> CliResult<File> {
        let mut options = OpenOptions::new();
        options.create(true).truncate(false).write(true);
        // Root may be working in a user's directory.
        options.custom_flags(rustix::fs::OFlags::NOFOLLOW.bits().cast_signed());
        let file = options
            .open(path)
            .map_err(|e| self.unusable().with_cause(e))?;
        self.share(path)?;
        Ok(file)
    }

    /// Locks the directory, so that only one `up` or `down` uses it, and waits for at most `timeout`.
    /// The lock is released when the process exits.
    pub(super) fn lock(&self, timeout: Duration) -> CliResult<File> {
        let file = self.open_lock(&self.root.join("lock"))?;
        let attempt = || flock(&file, FlockOperation::NonBlockingLockExclusive);
        let mut locked = attempt();
        let mut waited = Duration::ZERO;
        while locked == Err(Errno::WOULDBLOCK) && waited < timeout {
            std::thread::sleep(LOCK_POLL_INTERVAL);
            (locked, waited) = (attempt(), waited + LOCK_POLL_INTERVAL);
        }
        match locked {
            Ok(()) => Ok(file),
            Err(Errno::WOULDBLOCK) => {
                let root = self.root.display();
                Err(CliError::new(format!("another `stoa up` uses {root}"))
                    .hint("stop that process, or choose another directory with --data-dir"))
            }
            Err(e) => Err(io::Error::from(e).into()),
        }
    }

    /// Loads the plan of the previous start, if any.
    pub(crate) fn load_plan(&self) -> CliResult<Option<LocalClusterPlan>> {
        let path = self.plan_file();
        let text = match fs::read(&path) {
            Ok(text) => text,
            Err(e) if e.kind() == ErrorKind::NotFound => return Ok(None),
            Err(e) => return Err(self.unusable().with_cause(e)),
        };
        let invalid = || {
            CliError::new(format!("cannot parse {}", path.display()))
                .hint("restore the file, or start a new cluster with another --data-dir")
        };
        match codec::from_slice::<LocalClusterPlan>(&text) {
            Ok(plan) if plan.replicas.is_empty() => Err(invalid().with_cause("it has no server")),
            parsed => parsed.map(Some).map_err(|e| invalid().with_cause(e)),
        }
    }

    /// Saves the plan.
    pub(crate) fn save_plan(&self, plan: &LocalClusterPlan) -> CliResult {
        let text = serde_json::to_vec_pretty(plan)
            .map_err(|e| CliError::new("the plan cannot be written").with_cause(e))?;
        self.write_file(&self.plan_file(), &text, 0o644)
    }

    /// Replaces a file atomically. It keeps its mode and its owner, except under sudo.
    pub(super) fn write_file(&self, path: &Path, text: &[u8], new_mode: u32) -> CliResult {
        let fresh = path.with_extension("new");
        let old = fs::symlink_metadata(path);
        let old = old.ok().filter(fs::Metadata::is_file);
        let mode = old.as_ref().map_or(new_mode, MetadataExt::mode);
        let owner = if geteuid().is_root() {
            sudo_user().or(old.map(|old| (old.uid(), old.gid())))
        } else {
            None
        };

        let write = || {
            let _is_absent = fs::remove_file(&fresh);
            let mut options = OpenOptions::new();
            let mut file = options
                .create_new(true)
                .write(true)
                .mode(mode)
                .open(&fresh)?;
            if let Some((user, group)) = owner {
                fchown(&file, Some(user), Some(group))?;
            }
            file.write_all(text)?;
            file.sync_all()?;
            fs::rename(&fresh, path)
        };
        write().map_err(|e| self.unusable().with_cause(e))
    }

    /// Gives a file to the user of sudo, if there is one.
    pub(super) fn share(&self, path: &Path) -> CliResult {
        let Some((user, group)) = sudo_user() else {
            return Ok(());
        };
        lchown(path, Some(user), Some(group)).map_err(|e| self.unusable().with_cause(e))
    }

    /// Returns a join token that one of the servers wrote.
    pub(crate) fn token(&self, plan: &LocalClusterPlan, role: &str) -> Option<String> {
        let files = plan
            .replicas
            .iter()
            .map(|r| self.data(&r.name).join("tokens").join(role));
        files
            .filter_map(|file| fs::read_to_string(file).ok())
            .map(|t| t.trim().to_owned())
            .next()
    }
}

/// Returns the last lines of a log.
pub(super) fn tail(log: &Path, lines: usize) -> String {
    let text = fs::read(log).unwrap_or_default();
    let text = String::from_utf8_lossy(&text).into_owned();
    let all: Vec<_> = text.lines().collect();
    all[all.len().saturating_sub(lines)..].join("\n")
}
