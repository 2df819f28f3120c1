//! The access log: one line of JSON for each request, written when its response has ended.

use std::fs::{self, File};
use std::io::{self, Write};
use std::net::{IpAddr, SocketAddrV4};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::Instant;

use http::header::{HOST, REFERER, USER_AGENT};
use http::{Request, StatusCode};
use serde::Serialize;
use stoa_log_throttle::LogThrottle;
use stoa_runtime::edge::kernel::clock;
use tracing::warn;

use super::progress::RequestProgress;
use crate::edge::ambient::now;

/// Maximum number of lines that wait for the disk. Further ones are dropped, and no request waits.
const QUEUE_MAX: usize = 16_384;

/// The end of the queue at which requests add their lines.
#[derive(Debug)]
pub(super) struct AccessLog(SyncSender<Vec<u8>>);

/// The entry of a request whose response is being sent.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct PendingEntry {
    time: String,
    client: IpAddr,
    method: String,
    host: Option<String>,
    /// Without the query, which may have credentials.
    path: String,
    /// 499, as in nginx, if the client did not wait for a response.
    status: u16,
    bytes: usize,
    duration_ms: f64,
    ingress: Option<String>,
    endpoint: Option<SocketAddrV4>,
    referer: Option<String>,
    user_agent: Option<String>,
    #[serde(skip)]
    began: Instant,
    #[serde(skip)]
    queue: SyncSender<Vec<u8>>,
}

impl AccessLog {
    pub(super) fn spawn(path: PathBuf) -> Self {
        let (queue, lines) = sync_channel(QUEUE_MAX);
        if let Err(error) = std::thread::Builder::new().spawn(move || write_lines(&path, &lines)) {
            warn!(%error, "cannot start the thread that writes the access log");
        }
        Self(queue)
    }

    pub(super) fn begin<B>(
        &self,
        request: &Request<B>,
        client: IpAddr,
        began: Instant,
    ) -> Box<PendingEntry> {
        let header = |name| {
            Some(String::from_utf8_lossy(request.headers().get(name)?.as_bytes()).into_owned())
        };
        let time = jiff::Timestamp::from_microsecond(clock::now_us()).unwrap_or_default();
        Box::new(PendingEntry {
            time: format!("{time:.3}"),
            client,
            method: request.method().to_string(),
            host: request
                .uri()
                .authority()
                .map(ToString::to_string)
                .or_else(|| header(HOST)),
            path: request.uri().path().to_owned(),
            status: 499,
            bytes: 0,
            duration_ms: 0.0,
            ingress: None,
            endpoint: None,
            referer: header(REFERER),
            user_agent: header(USER_AGENT),
            began,
            queue: self.0.clone(),
        })
    }
}

impl PendingEntry {
    pub(super) fn with_outcome(
        mut self: Box<Self>,
        progress: &RequestProgress,
        status: StatusCode,
    ) -> Box<Self> {
        self.client = progress
            .request
            .as_ref()
            .map_or(self.client, |request| request.client);
        self.ingress = progress
            .rule
            .as_ref()
            .map(|rule| format!("{}/{}", rule.origin.namespace, rule.origin.name));
        (self.endpoint, self.status) = (progress.endpoint, status.as_u16());
        self
    }

    pub(super) const fn add_bytes(&mut self, count: usize) {
        self.bytes += count;
    }
}

impl Drop for PendingEntry {
    fn drop(&mut self) {
        self.duration_ms = (now() - self.began).as_micros() as f64 / 1_000.0;
        if let Ok(mut line) = serde_json::to_vec(self) {
            line.push(b'\n');
            let _full = self.queue.try_send(line);
        }
    }
}

fn write_lines(path: &Path, lines: &Receiver<Vec<u8>>) {
    let mut file = None;
    let mut throttle = LogThrottle::new();
    while let Ok(mut batch) = lines.recv() {
        batch.extend(lines.try_iter().take(QUEUE_MAX).flatten());
        if let Err(error) = append(path, &mut file, &batch)
            && throttle.observe((), now()).is_some()
        {
            warn!(%error, path = %path.display(), "cannot write the Ingress's access log");
        }
    }
}

/// Opens the file again if it has been renamed, so that logrotate needs to send no signal.
fn append(path: &Path, file: &mut Option<(File, u64)>, batch: &[u8]) -> io::Result<()> {
    let inode = fs::metadata(path).map(|it| it.ino()).ok();
    let kept = match file.take().filter(|(_, own)| Some(*own) == inode) {
        Some(kept) => kept,
        None => {
            let opened = open_access_log(path)?;
            let inode = opened.metadata()?.ino();
            (opened, inode)
        }
    };
    file.insert(kept).0.write_all(batch)
}

/// Opens an access log for appending, and creates it if need be.
///
/// # Errors
/// The file cannot be opened.
pub fn open_access_log(path: &Path) -> io::Result<File> {
    File::options()
        .create(true)
        .append(true)
        .mode(0o640)
        .open(path)
}
