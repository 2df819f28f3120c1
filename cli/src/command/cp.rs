//! `stoa cp`: copies files to or from a task by running `tar` in it, or from the sandbox of a task
//! that has ended, or from those of an array's indexes.

mod array;
mod copy_path;
mod index_dirs;
mod sandbox;

use std::fs;
use std::io::{self, BufWriter, Read, Write};
use std::path::{Path, PathBuf};

use bytes::{Buf, Bytes};
use futures::future::Either;
use stoa_client::channel::{ChannelFrame, ERROR, ExecResult, STDERR, STDIN, STDOUT};
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;

use super::history::last_run::{self, LastRow, LastRun};
use super::task_stream::{self, CHUNK_BYTES, QUEUE_CHUNKS, TaskStream};
use crate::cluster::ClusterConnection;
use crate::connect::ConnectionFlags;
use crate::exit::{CliError, CliResult};
use copy_path::CopyPath;

/// Flags of `cp`.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Write the path in the task as TASK:PATH. If TO is an existing directory, FROM is copied \
         into it; otherwise TO is the name of the copy. DIR/. copies the contents of DIR. \
         Of a task that has ended, only the sandbox is left, and PATH is relative to that. \
         NAME_7:PATH reads the sandbox of an index of an array. NAME:PATH and NAME_1,5-9:PATH copy \
         from the last success of each index to TO/INDEX/."
)]
pub(crate) struct Args {
    /// Source file or directory
    #[arg(value_name = "FROM", value_parser = copy_path::checked)]
    from: String,
    /// Destination path
    #[arg(value_name = "TO", value_parser = copy_path::checked)]
    to: String,
    /// Container name [default: a Pod's default container, or the first main one]
    #[arg(short, long, value_name = "NAME")]
    container: Option<String>,
    /// For an array: only warn of indexes without a success or without the path, and of older files
    #[arg(long)]
    allow_incomplete: bool,
    #[command(flatten)]
    connect: ConnectionFlags,
}

/// The container to copy to or from.
struct CopyContainer<'a> {
    cluster: &'a ClusterConnection,
    task: String,
    container: Option<&'a str>,
}

/// Runs `cp`.
pub(crate) async fn run(args: Args, outer: &ConnectionFlags) -> CliResult {
    let cluster = args.connect.clone().or(outer).cluster().await?;
    let container = args.container.as_deref();
    let peer = |task| CopyContainer {
        cluster: &cluster,
        task,
        container,
    };
    match (CopyPath::parse(&args.from), CopyPath::parse(&args.to)) {
        (CopyPath::InTask(word, path), CopyPath::Local(to)) => {
            if let Some(array) = Box::pin(array::find(&cluster, word)).await? {
                return Box::pin(array.download(&cluster, path, to, args.allow_incomplete)).await;
            }
            match Box::pin(locate(&cluster, word)).await? {
                LastRun::Task(task) => Box::pin(peer(task).download(path, to)).await,
                LastRun::Row(row) => Box::pin(download_row(&cluster, &row, path, to)).await,
            }
        }
        (CopyPath::Local(from), CopyPath::InTask(word, path)) => {
            // The files could reach the next index of a pilot.
            let refusal = CliError::new(format!("cannot copy into {word}"))
                .hint("give an array its input with `stoa run --send`, or in a shared directory");
            if Box::pin(array::find(&cluster, word)).await?.is_some() {
                return Err(refusal);
            }
            match Box::pin(locate(&cluster, word)).await? {
                LastRun::Task(task) => peer(task).upload(from, path).await,
                LastRun::Row(_) => Err(refusal),
            }
        }
        (CopyPath::Local(_), CopyPath::Local(_)) => {
            Err(CliError::usage("neither path is in a task")
                .hint("write the path in the task as TASK:PATH, and its namespace with -n"))
        }
        (CopyPath::InTask(..), CopyPath::InTask(..)) => {
            Err(CliError::usage("both paths are in tasks")
                .hint("copy to a local path first, then to the other task"))
        }
    }
}

/// Returns the task that a word names, or the last run of `NAME_7`.
async fn locate(cluster: &ClusterConnection, word: &str) -> CliResult<LastRun> {
    match last_run::of_index(cluster, word).await? {
        Some(run) => Ok(run),
        None => Ok(LastRun::Task(
            task_stream::parse_task_name(word)?.to_owned(),
        )),
    }
}

/// Copies from a run that has no Task of its own.
async fn download_row(
    cluster: &ClusterConnection,
    row: &LastRow,
    path: &str,
    to: &Path,
) -> CliResult {
    let (_, name) = copy_path::split(path);
    let target = copy_path::download_target(name, to)?;
    let body = sandbox::open_row_archive(cluster, row, path).await?;
    let (chunks, archive) = mpsc::channel(QUEUE_CHUNKS);
    let name = name.to_owned();
    let unpacked = spawn_blocking(move || unpack(ChunkReader::new(archive), &name, &target));
    let received = sandbox::receive(body, chunks).await;
    let unpacked = unpacked.await.map_err(io::Error::other)?;
    received?;
    unpacked.map_err(|e| CliError::new(format!("cannot write {}", to.display())).with_cause(e))
}

impl CopyContainer<'_> {
    /// Copies from the task.
    async fn download(&self, path: &str, to: &Path) -> CliResult {
        let (dir, name) = copy_path::split(path);
        let target = copy_path::download_target(name, to)?;
        let from = format!("./{name}");
        let session = self
            .exec(&["tar", "cf", "-", "-C", dir, &from], false)
            .await;
        let (chunks, archive) = mpsc::channel(QUEUE_CHUNKS);
        let is_from_sandbox = session.is_err();
        let transfer = match session {
            Ok(session) => Either::Left(run_tar(session, None, Some(chunks))),
            Err(refused) => {
                let body = Box::pin(sandbox::open_archive(self.cluster, &self.task, path)).await;
                if body.is_err() {
                    Box::pin(sandbox::check_complete(self.cluster, &self.task, path)).await?;
                }
                Either::Right(sandbox::receive(body?.ok_or(refused)?, chunks))
            }
        };
        let name = name.to_owned();
        let unpacked = spawn_blocking(move || unpack(ChunkReader::new(archive), &name, &target));
        let tar_result = transfer.await;
        let unpacked = unpacked.await.map_err(io::Error::other)?;
        // Report tar's error first: it explains why the archive is invalid.
        tar_result?;
        if is_from_sandbox {
            Box::pin(sandbox::check_complete(self.cluster, &self.task, path)).await?;
        }
        unpacked.map_err(|e| CliError::new(format!("cannot write {}", to.display())).with_cause(e))
    }

    /// Copies into the task.
    async fn upload(&self, from: &Path, path: &str) -> CliResult {
        let unreadable =
            |e: io::Error| CliError::new(format!("cannot read {}", from.display())).with_cause(e);
        let canonical = fs::canonicalize(from).map_err(unreadable)?;
        let (dir, name) = if self.is_dir(path).await? {
            (path, copy_path::name_in_directory(from, &canonical))
        } else {
            let (dir, name) = copy_path::split(path);
            (dir, PathBuf::from(name))
        };
        let session = self.exec(&["tar", "xof", "-", "-C", dir], true).await?;
        let (chunks, archive) = mpsc::channel(QUEUE_CHUNKS);
        let packed = spawn_blocking(move || pack(&canonical, &name, ChunkWriter(chunks)));
        let tar_result = run_tar(session, Some(archive), None).await;
        let packed = packed.await.map_err(io::Error::other)?;
        tar_result?;
        packed.map_err(unreadable)
    }

    async fn is_dir(&self, path: &str) -> CliResult<bool> {
        let session = self.exec(&["test", "-d", path], false).await?;
        match stream_until_exit(session, None, None).await?.0 {
            ExecResult::Exit(code) => Ok(code == 0),
            ExecResult::Failed(message) => Err(CliError::new(message)),
        }
    }

    async fn exec(&self, command: &[&str], stdin: bool) -> CliResult<TaskStream> {
        let words = command.iter().map(|word| ("command", *word));
        let streams = [("stdout", "true"), ("stderr", "true")];
        let stdin = stdin.then_some(("stdin", "true"));
        let container = self.container.map(|name| ("container", name));
        let pairs = words.chain(streams).chain(stdin).chain(container);
        let pairs: Vec<(&str, &str)> = pairs.collect();
        task_stream::open(self.cluster, &self.task, "exec", &pairs).await
    }
}

/// Streams an archive to or from the task. Fails if `tar` in the task fails.
async fn run_tar(
    session: TaskStream,
    input: Option<mpsc::Receiver<Bytes>>,
    output: Option<mpsc::Sender<Bytes>>,
) -> CliResult {
    let (result, stderr) = stream_until_exit(session, input, output).await?;
    let stderr = stderr.trim();
    match result {
        ExecResult::Exit(0) => Ok(()),
        ExecResult::Exit(126 | 127) => Err(CliError::new(format!("the task has no tar: {stderr}"))
            .hint("to copy a single file without tar, try `stoa exec TASK -- cat FILE`")),
        ExecResult::Exit(code) => Err(CliError::new(format!(
            "tar exited with code {code}: {stderr}"
        ))),
        ExecResult::Failed(message) => Err(CliError::new(message)),
    }
}

/// Limit on the captured standard error of a command.
const STDERR_BYTES_MAX: usize = 4_096;

/// Streams input and output until the command exits. Returns its exit status and standard error.
async fn stream_until_exit(
    session: TaskStream,
    mut input: Option<mpsc::Receiver<Bytes>>,
    output: Option<mpsc::Sender<Bytes>>,
) -> CliResult<(ExecResult, String)> {
    let TaskStream {
        mut writer,
        mut reader,
    } = session;
    let mut stderr = Vec::new();
    let receive = async {
        while let Some(frame) = reader.recv_frame().await {
            match frame {
                ChannelFrame::Data(STDOUT, data) => {
                    // The unpacking thread may have failed, and reports its own error.
                    if let Some(output) = &output
                        && output.send(data).await.is_err()
                    {
                        return ExecResult::Exit(0);
                    }
                }
                ChannelFrame::Data(STDERR, data) if stderr.len() < STDERR_BYTES_MAX => {
                    stderr.extend_from_slice(&data);
                }
                ChannelFrame::Data(ERROR, data) => return ExecResult::parse(&data),
                ChannelFrame::Data(..) | ChannelFrame::End(_) => {}
            }
        }
        ExecResult::Failed("lost the connection to the task".to_owned())
    };
    let send = async {
        if let Some(input) = &mut input {
            while let Some(chunk) = input.recv().await {
                // The receiving half reports a closed connection.
                let _ended = writer.send_frame(&ChannelFrame::Data(STDIN, chunk)).await;
            }
            let _ended = writer.send_frame(&ChannelFrame::End(STDIN)).await;
        }
        std::future::pending::<()>().await;
    };
    let result = tokio::select! {
        result = receive => result,
        () = send => ExecResult::Exit(0),
    };
    Ok((result, String::from_utf8_lossy(&stderr).into_owned()))
}

/// Writes a tar archive that contains the file or directory under `name`.
fn pack(from: &Path, name: &Path, to: ChunkWriter) -> io::Result<()> {
    let mut archive = tar::Builder::new(BufWriter::with_capacity(CHUNK_BYTES, to));
    archive.follow_symlinks(false);
    let packed = if from.is_dir() {
        archive.append_dir_all(name, from)
    } else {
        archive.append_path_with_name(from, name)
    };
    match packed.and_then(|()| archive.into_inner()?.flush()) {
        // `tar` in the task has exited, and reports its own error.
        Err(e) if e.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        packed => packed,
    }
}

/// Unpacks an archive into a staging directory next to or inside the target, then moves only the
/// entry `name` to the target. The task controls the archive, so this keeps it from writing
/// anywhere else.
fn unpack(mut archive: ChunkReader, name: &str, target: &Path) -> io::Result<()> {
    let staging_parent = match target.parent() {
        // The directory may be a mount point.
        _ if target.is_dir() && !target.is_symlink() => target,
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        Some(_) | None => Path::new("."),
    };
    let staging = CopyStagingDir::create(staging_parent)?;
    tar::Archive::new(&mut archive).unpack(&staging.0)?;
    require_end_marker(&mut archive)?;
    let found = match name {
        "." => staging.0.clone(),
        name => staging.0.join(name),
    };
    match fs::symlink_metadata(&found) {
        // There was nothing to copy. `tar` in the task reports that.
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(e) => Err(e),
        Ok(_) => move_into_place(&found, target),
    }
}

/// Reads what follows the entries of an archive.
fn require_end_marker(archive: &mut impl Read) -> io::Result<()> {
    // `tar` pads its last block, and only then reports whether it could read everything.
    let rest = io::copy(archive, &mut io::sink())?;
    // The reader stops within the end marker. It also accepts an archive that lacks one.
    if rest == 0 {
        return Err(io::Error::other(
            "the transfer ended early; try again, or see the log of the task's agent",
        ));
    }
    Ok(())
}

/// A staging directory that is removed on drop.
struct CopyStagingDir(PathBuf);

impl CopyStagingDir {
    fn create(parent: &Path) -> io::Result<Self> {
        let staging = Self(parent.join(format!(".stoa-cp-{}", std::process::id())));
        fs::create_dir_all(parent)?;
        fs::create_dir(&staging.0)?;
        Ok(staging)
    }
}

impl Drop for CopyStagingDir {
    fn drop(&mut self) {
        let _moved_away = fs::remove_dir_all(&self.0);
    }
}

/// Moves a file or directory to its destination, merging into an existing directory.
fn move_into_place(from: &Path, to: &Path) -> io::Result<()> {
    // The link does not bring its target's data, so the local file would just be lost.
    if from.is_symlink() && to.is_file() && !to.is_symlink() {
        let message = format!(
            "{} is a symlink in the task, and a file here; remove it first",
            to.display()
        );
        return Err(io::Error::new(io::ErrorKind::AlreadyExists, message));
    }
    if !fs::symlink_metadata(from)?.is_dir() || !to.is_dir() {
        return fs::rename(from, to);
    }
    if to.is_symlink() {
        // An earlier copy may have created the symlink, which would let the task choose the
        // destination.
        let message = format!(
            "{} is a symlink to a directory; remove it first",
            to.display()
        );
        return Err(io::Error::new(io::ErrorKind::AlreadyExists, message));
    }
    // One entry that cannot be moved does not keep the others back.
    let mut moved = Ok(());
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let own = move_into_place(&entry.path(), &to.join(entry.file_name()));
        moved = moved.and(own);
    }
    moved
}

/// Adapts a channel of chunks to `Read`.
struct ChunkReader {
    chunks: mpsc::Receiver<Bytes>,
    rest: Bytes,
}

impl ChunkReader {
    fn new(chunks: mpsc::Receiver<Bytes>) -> Self {
        let rest = Bytes::new();
        Self { chunks, rest }
    }
}

impl Read for ChunkReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.rest.is_empty() {
            match self.chunks.blocking_recv() {
                Some(chunk) => self.rest = chunk,
                None => return Ok(0),
            }
        }
        let count = self.rest.len().min(buffer.len());
        self.rest.copy_to_slice(&mut buffer[..count]);
        Ok(count)
    }
}

/// Adapts a channel of chunks to `Write`.
struct ChunkWriter(mpsc::Sender<Bytes>);

impl Write for ChunkWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let sent = self.0.blocking_send(Bytes::copy_from_slice(bytes));
        sent.map_err(|_closed| io::Error::from(io::ErrorKind::BrokenPipe))?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the archive that `pack` creates for a path, as input for `unpack`.
    fn archive(from: &Path, name: &str) -> ChunkReader {
        let (to, chunks) = mpsc::channel(1_024);
        pack(from, Path::new(name), ChunkWriter(to)).unwrap();
        ChunkReader::new(chunks)
    }

    #[test]
    fn files_and_directories_are_unpacked_under_the_target_name() {
        let root = tempfile::tempdir().unwrap();
        let at = |path: &str| root.path().join(path);
        fs::create_dir_all(at("a/inner")).unwrap();
        fs::write(at("a/inner/file"), "new").unwrap();
        std::os::unix::fs::symlink("/nowhere", at("a/link")).unwrap();
        unpack(archive(&at("a"), "a"), "a", &at("b")).unwrap();
        assert_eq!(fs::read_to_string(at("b/inner/file")).unwrap(), "new");
        assert_eq!(fs::read_link(at("b/link")).unwrap(), Path::new("/nowhere"));

        // An existing directory keeps its other files.
        fs::create_dir_all(at("c/inner")).unwrap();
        fs::write(at("c/inner/file"), "old").unwrap();
        fs::write(at("c/other"), "stays").unwrap();
        fs::write(at("c/link"), "stays").unwrap();
        let kept = unpack(archive(&at("a"), "a"), "a", &at("c")).unwrap_err();
        assert!(kept.to_string().contains("c/link is a symlink"), "{kept}");
        assert_eq!(fs::read_to_string(at("c/link")).unwrap(), "stays");
        assert_eq!(fs::read_to_string(at("c/inner/file")).unwrap(), "new");
        assert_eq!(fs::read_to_string(at("c/other")).unwrap(), "stays");

        unpack(archive(&at("a/inner/file"), "x"), "x", &at("d/e")).unwrap();
        assert_eq!(fs::read_to_string(at("d/e")).unwrap(), "new");
        let left = fs::read_dir(root.path()).unwrap().count();
        assert_eq!(left, 4, "a, b, c and d, and no draft");
    }

    #[test]
    fn symlink_from_an_earlier_copy_is_not_followed() {
        let root = tempfile::tempdir().unwrap();
        let at = |path: &str| root.path().join(path);
        fs::create_dir(at("a")).unwrap();
        fs::create_dir(at("private")).unwrap();
        std::os::unix::fs::symlink(at("private"), at("a/x")).unwrap();
        unpack(archive(&at("a"), "a"), "a", &at("b")).unwrap();
        fs::remove_file(at("a/x")).unwrap();
        fs::create_dir(at("a/x")).unwrap();
        fs::write(at("a/x/file"), "new").unwrap();
        let refused = unpack(archive(&at("a"), "a"), "a", &at("b")).unwrap_err();
        assert!(
            refused.to_string().contains("b/x is a symlink"),
            "{refused}"
        );
        assert_eq!(fs::read_dir(at("private")).unwrap().count(), 0);
    }

    #[test]
    fn archive_without_an_end_marker_copies_nothing() {
        let root = tempfile::tempdir().unwrap();
        let at = |path: &str| root.path().join(path);
        fs::write(at("a"), "new").unwrap();
        let mut cut = archive(&at("a"), "a");
        // A header, and one block of content.
        cut.rest = cut.chunks.blocking_recv().unwrap().slice(..1_024);
        let refused = unpack(cut, "a", &at("b")).unwrap_err();
        assert!(refused.to_string().contains("ended early"), "{refused}");
        assert!(!at("b").exists());
    }

    #[test]
    fn archive_cannot_write_outside_the_target() {
        let root = tempfile::tempdir().unwrap();
        let at = |path: &str| root.path().join(path);
        fs::create_dir(at("a")).unwrap();
        fs::write(at("a/file"), "new").unwrap();
        fs::write(at("other"), "stays").unwrap();
        // The archive contains a different name from the requested one.
        unpack(archive(&at("a/file"), "other"), "wanted", &at("wanted")).unwrap();
        assert_eq!(fs::read_to_string(at("other")).unwrap(), "stays");
        assert!(!at("wanted").exists());
    }
}
