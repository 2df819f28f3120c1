//! Fetches a run's files on behalf of its user.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::thread;

use rustix::fs::{Gid, Mode, OFlags, Uid};
use rustix::thread::{set_thread_groups, set_thread_res_gid, set_thread_res_uid};
use stoa_image::edge::fetch::FetchOutcome;
use stoa_image::edge::fetch::sandbox::Sandbox;
use stoa_image::fetch::item::{FetchSource, items};
use stoa_runtime::{ExitCause, HostAccount, RunId, RunSpec};
use tokio::task::spawn_blocking;
use tokio_util::sync::CancellationToken;

use super::{PrepareOutcome, RunPreparer};
use crate::task::{Event, RunNote};

impl RunPreparer {
    pub(super) async fn fetch_files(
        &self,
        id: &RunId,
        spec: &RunSpec,
        stop: &CancellationToken,
    ) -> PrepareOutcome {
        if spec.files.is_empty() {
            return PrepareOutcome::Ready;
        }
        if let Err(error) = check_local_files(spec).await {
            let message = error.to_string();
            return PrepareOutcome::Failed(ExitCause::NotFetched { message });
        }
        let report = |text| {
            // The next message supersedes one that does not fit in the channel.
            let _busy = self
                .events
                .try_send(Event::Note(id.clone(), RunNote::Message(Some(text))));
        };
        let cause = match self.fetcher.fetch(id, stop.clone(), &report).await {
            FetchOutcome::Fetched => match self.chown_fetched(id, spec).await {
                Ok(()) => return PrepareOutcome::Ready,
                Err(e) => ExitCause::NotPrepared {
                    message: format!("cannot chown the fetched files to the task's user: {e}"),
                },
            },
            FetchOutcome::Stopped => return PrepareOutcome::Stopped,
            FetchOutcome::Failed(message) => ExitCause::NotFetched { message },
        };
        PrepareOutcome::Failed(cause)
    }

    /// Chowns the fetched files to the user of the task's namespace or to its Mesos user, unless the
    /// run's command has already started.
    async fn chown_fetched(&self, id: &RunId, spec: &RunSpec) -> io::Result<()> {
        let of_namespace = spec.namespace_user.as_ref().and_then(|user| user.ids());
        let of_mesos = spec.mesos_account().map(|own| (own.uid, own.gid));
        let Some((uid, gid)) = of_namespace.or(of_mesos) else {
            return Ok(());
        };
        if self.data_dir.run(id).read_claim()?.is_some() {
            return Ok(());
        }
        let sandbox = self.data_dir.sandbox(id);
        let done = spawn_blocking(move || Sandbox::open(&sandbox)?.chown_all(uid, gid));
        done.await.map_err(io::Error::other).flatten()
    }
}

/// Fails if the Mesos user may not read a file that is fetched from this host.
async fn check_local_files(spec: &RunSpec) -> io::Result<()> {
    let Some(account) = spec.mesos_account().cloned() else {
        return Ok(());
    };
    let all = items(&spec.files).unwrap_or_default().into_iter();
    let local = all.filter_map(|item| match item.source {
        FetchSource::Local(path) => Some(path),
        FetchSource::Web(_) => None,
    });
    let paths: Vec<PathBuf> = local.collect();
    if paths.is_empty() {
        return Ok(());
    }
    // The thread cannot become root again, so it must not be one of the runtime's.
    let checked = spawn_blocking(move || {
        let opener = thread::Builder::new().spawn(move || open_as(&account, &paths))?;
        let panicked = || {
            Err(io::Error::other(
                "cannot check the user's access to its files",
            ))
        };
        opener.join().unwrap_or_else(|_panic| panicked())
    });
    checked.await.map_err(io::Error::other).flatten()
}

/// Makes this thread the user's, and opens the files. The fetch reports all other errors.
fn open_as(account: &HostAccount, paths: &[PathBuf]) -> io::Result<()> {
    let groups: Vec<Gid> = account.groups.iter().copied().map(Gid::from_raw).collect();
    let uid = Uid::from_raw(account.uid);
    let gid = Gid::from_raw(account.gid);
    set_thread_groups(&groups)?;
    set_thread_res_gid(gid, gid, gid)?;
    set_thread_res_uid(uid, uid, uid)?;
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
    let is_denied = |path: &&PathBuf| {
        let opened = rustix::fs::open(*path, flags, Mode::empty()).map(File::from);
        opened.is_err_and(|error| error.kind() == ErrorKind::PermissionDenied)
    };
    paths.iter().find(is_denied).map_or(Ok(()), |path| {
        let path = path.display();
        let message = format!("cannot fetch {path}: the task's user may not read it");
        Err(io::Error::new(ErrorKind::PermissionDenied, message))
    })
}
