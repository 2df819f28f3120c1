//! `stoa image load`: reads the archive once, and streams it to all agents and the servers.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io::{Cursor, IsTerminal};
use std::path::PathBuf;
use std::time::Duration;

use bytes::BytesMut;
use futures::future::{OptionFuture, join, join_all};
use stoa_client::channel::{ChannelFrame, ERROR, ExecResult, STDERR, STDIN, STDOUT};
use stoa_client::edge::socket::{self, WebSocketWriter};
use stoa_image::loaded::full_name as full_image_name;
use stoa_image::magic::may_be_archive;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use super::{ImageTargets, format_size, images_path, report_failures};
use crate::ambient;
use crate::cluster::ClusterConnection;
use crate::exit::{CliError, CliResult};
use crate::output;
use crate::progress::Screen;
use crate::quote::quoted;

/// Bytes in one message. The limit of the protocol is 1 MiB.
const CHUNK_BYTES: usize = 256 << 10;

/// How long one agent may keep the others waiting.
const SEND_TIMEOUT: Duration = Duration::from_secs(60);

const REDRAW_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug, clap::Args)]
pub(super) struct ArchiveFlags {
    /// The output of `docker save` or `podman save`, or an OCI archive, compressed or not; - reads
    /// standard input
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Load the archive's only image under this name [default: the names in the archive]
    #[arg(long, value_name = "IMAGE", value_parser = full_image_name)]
    name: Option<String>,
}

/// An open archive.
pub(super) struct ArchiveInput {
    reader: Box<dyn AsyncRead + Unpin>,
    /// Unknown for a pipe.
    size: Option<u64>,
    name: Option<String>,
}

/// What each agent is doing.
type LoadProgress<'a> = RefCell<BTreeMap<&'a str, String>>;

impl ArchiveFlags {
    pub(super) async fn open(self) -> CliResult<ArchiveInput> {
        let Self { file, name } = self;
        let is_stdin = file.as_os_str() == "-";
        if is_stdin && std::io::stdin().is_terminal() {
            return Err(
                CliError::usage("standard input is a terminal, not an archive")
                    .hint("run `docker save IMAGE | stoa image load -`"),
            );
        }
        if is_stdin {
            let reader = checked_archive(tokio::io::stdin(), "standard input").await?;
            let size = None;
            return Ok(ArchiveInput { reader, size, name });
        }
        let unreadable = format!("cannot read {}", file.display());
        let word = quoted(&file);
        let opened = tokio::fs::File::open(&file).await.map_err(|error| {
            let hint =
                format!("for an image of Docker, run `docker save {word} | stoa image load -`");
            CliError::new(&unreadable).with_cause(error).hint(hint)
        })?;
        let found = opened.metadata().await?;
        if found.is_dir() {
            let hint = format!("for an OCI layout, run `tar -C {word} -c . | stoa image load -`");
            return Err(CliError::new(unreadable)
                .with_cause("it is a directory")
                .hint(hint));
        }
        let reader = checked_archive(opened, &file.display().to_string()).await?;
        let size = found.is_file().then_some(found.len());
        Ok(ArchiveInput { reader, size, name })
    }
}

/// Returns the whole input, unless its start shows that it is no archive.
async fn checked_archive(
    mut input: impl AsyncRead + Unpin + 'static,
    place: &str,
) -> CliResult<Box<dyn AsyncRead + Unpin>> {
    let mut start = Vec::new();
    let read = (&mut input)
        .take(CHUNK_BYTES as u64)
        .read_to_end(&mut start)
        .await;
    read.map_err(|error| CliError::new(format!("cannot read {place}")).with_cause(error))?;
    if !may_be_archive(&start) {
        let problem = if start.is_empty() {
            "empty"
        } else {
            "not a tar archive"
        };
        return Err(CliError::new(format!("{place} is {problem}"))
            .hint("pass the output of `docker save` or `podman save`, or an OCI archive"));
    }
    Ok(Box::new(AsyncReadExt::chain(Cursor::new(start), input)))
}

pub(super) async fn run(mut input: ArchiveInput, targets: &ImageTargets) -> CliResult {
    let progress = LoadProgress::default();
    let mut queues = Vec::new();
    let name = input.name.take();
    let archive = targets
        .is_whole_cluster
        .then(|| format!("{:032x}", ambient::random()));
    let sessions = join_all(targets.agents.iter().map(|agent| {
        let (queue, frames) = mpsc::channel(4);
        queues.push(queue);
        let path = images_path(agent, name.as_deref(), archive.as_deref());
        let progress = &progress;
        let report = move |text| drop(progress.borrow_mut().insert(agent, text));
        async move {
            let loaded = load_on_agent(&targets.cluster, &path, frames, input.size, report).await;
            progress.borrow_mut().remove(agent.as_str());
            (agent.as_str(), loaded)
        }
    }));
    let upload = OptionFuture::from(archive.clone().map(|id| {
        let (queue, frames) = mpsc::channel(4);
        queues.push(queue);
        Box::pin(targets.upload_archive(id, frames))
    }));
    let mut screen = Screen::detect();
    let results = tokio::select! {
        results = join(sessions, upload) => Ok(results),
        Err(error) = read_archive(&mut input.reader, &queues) => Err(error),
        never = draw(&mut screen, &progress) => match never {},
    };
    screen.clear();
    let mut loaded = BTreeMap::<String, Vec<&str>>::new();
    let mut failures = Vec::new();
    let (results, uploaded) = results?;
    for (agent, result) in results {
        match result {
            Ok(names) => names
                .into_iter()
                .for_each(|name| loaded.entry(name).or_default().push(agent)),
            Err(error) => failures.push((agent, error)),
        }
    }
    for (name, agents) in &loaded {
        output::line(&format!("image {name} loaded on {}", agents.join(", ")))?;
    }
    let outcome = report_failures(failures);
    Box::pin(super::outdated::report(targets, &loaded)).await?;
    if let Some(uploaded) = uploaded {
        let loaded = Vec::from_iter(loaded.into_keys());
        let kept = async {
            targets
                .name_archive(uploaded?, &loaded, name.as_deref())
                .await
        };
        report_kept(targets, &loaded, kept.await).await?;
    }
    outcome
}

/// Reports the names that the servers keep. Their failure fails only a load that has no agents.
async fn report_kept(
    targets: &ImageTargets,
    loaded: &[String],
    kept: CliResult<Vec<String>>,
) -> CliResult {
    if targets.agents.is_empty() {
        for name in kept? {
            output::line(&format!("image {name} kept for agents that join later"))?;
        }
    } else if let Err(error) = kept {
        output::warn(&[format!(
            "agents that join later will lack the image: {}",
            error.text()
        )]);
        // They must not get an older image of the name either.
        for name in loaded {
            targets.remove_archived(name).await?;
        }
    }
    Ok(())
}

/// Queues the archive for each agent that has not failed.
async fn read_archive(
    reader: &mut (impl AsyncRead + Unpin),
    queues: &[mpsc::Sender<ChannelFrame>],
) -> CliResult {
    loop {
        let mut chunk = BytesMut::with_capacity(CHUNK_BYTES);
        let read = reader.read_buf(&mut chunk).await;
        let count =
            read.map_err(|error| CliError::new("cannot read the archive").with_cause(error))?;
        let frame = match count {
            0 => ChannelFrame::End(STDIN),
            _ => ChannelFrame::Data(STDIN, chunk.freeze()),
        };
        join_all(queues.iter().map(|queue| queue.send(frame.clone()))).await;
        if count == 0 {
            return Ok(());
        }
    }
}

/// Returns the names that the agent has loaded.
async fn load_on_agent(
    cluster: &ClusterConnection,
    path: &str,
    frames: mpsc::Receiver<ChannelFrame>,
    size: Option<u64>,
    report: impl Fn(String),
) -> CliResult<Vec<String>> {
    let opened = socket::dial(cluster.client(), path).await;
    let (writer, mut reader) = opened.map_err(|error| cluster.to_cli_error(error))?;
    let receive = async {
        let mut names = Vec::new();
        let text = |data: &[u8]| String::from_utf8_lossy(data).into_owned();
        while let Some(frame) = reader.recv_frame().await {
            match frame {
                ChannelFrame::Data(STDOUT, name) => names.push(text(&name)),
                ChannelFrame::Data(STDERR, progress) => report(text(&progress)),
                ChannelFrame::Data(ERROR, status) => {
                    return match ExecResult::parse(&status) {
                        ExecResult::Failed(message) => Err(CliError::new(message)),
                        ExecResult::Exit(_) => Ok(names),
                    };
                }
                ChannelFrame::Data(..) | ChannelFrame::End(_) => {}
            }
        }
        Err(CliError::new(
            "the connection was lost; run the command again",
        ))
    };
    tokio::select! {
        names = receive => names,
        Err(error) = send(writer, frames, size, &report) => Err(error),
    }
}

async fn send(
    mut writer: WebSocketWriter,
    mut frames: mpsc::Receiver<ChannelFrame>,
    size: Option<u64>,
    report: &impl Fn(String),
) -> CliResult {
    let mut sent = 0;
    let total = size.map(|size| format!(" of {}", format_size(size)));
    while let Some(frame) = frames.recv().await {
        if let ChannelFrame::Data(_, chunk) = &frame {
            sent += chunk.len() as u64;
            report(format!(
                "sent {}{}",
                format_size(sent),
                total.as_deref().unwrap_or_default()
            ));
        }
        let stalled =
            |_elapsed| CliError::new(format!("the upload has stalled for {SEND_TIMEOUT:?}"));
        // The reader reports why a connection has closed.
        if timeout(SEND_TIMEOUT, writer.send_frame(&frame))
            .await
            .map_err(stalled)?
            .is_none()
        {
            break;
        }
    }
    Ok(())
}

async fn draw(screen: &mut Screen, progress: &LoadProgress<'_>) -> Infallible {
    loop {
        sleep(REDRAW_INTERVAL).await;
        let lines = progress
            .borrow()
            .iter()
            .map(|(agent, text)| format!("{agent}: {text}"))
            .collect::<Vec<_>>();
        screen.draw(&lines);
    }
}
