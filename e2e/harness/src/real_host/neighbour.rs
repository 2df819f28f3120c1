//! The VM's only neighbour, 10.0.0.254. It writes records to the StatefulSet, and runs a web server
//! for the workloads. Both append to a log of events, which no fault of the VM can change.
//!
//! The path of each request is an event. `gate/NAME` gets 404 until the event `open/NAME`, so that a
//! workload can wait for the campaign. `upload` returns the file of that name.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, UNIX_EPOCH};

use super::{TIMEOUT, until};
use crate::{TestResult, error};

/// The node port of the StatefulSet.
pub(super) const RECORDS_PORT: u16 = 30080;

/// Each record starts two processes in the VM.
const WRITE_INTERVAL: Duration = Duration::from_millis(700);

/// The VM's kernel accepts a connection, so this is quick even under load.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

const READ_TIMEOUT: Duration = Duration::from_secs(20);

/// The neighbour. Its threads run until the process exits.
#[derive(Debug)]
pub(super) struct VmNeighbour {
    dir: PathBuf,
    log: File,
}

impl VmNeighbour {
    pub(super) fn start(dir: &Path) -> TestResult<Arc<Self>> {
        let log = File::options()
            .create(true)
            .append(true)
            .open(dir.join("events"))?;
        let dir = dir.to_owned();
        let neighbour = Arc::new(Self { dir, log });
        let listener = TcpListener::bind("10.0.0.254:80")?;
        let (server, writer) = (Arc::clone(&neighbour), Arc::clone(&neighbour));
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let server = Arc::clone(&server);
                thread::spawn(move || server.respond(&stream));
            }
        });
        thread::spawn(move || writer.write_records());
        Ok(neighbour)
    }

    pub(super) fn log(&self, event: &str) -> TestResult<()> {
        Ok((&self.log).write_all(format!("{event}\n").as_bytes())?)
    }

    /// Returns the rest of each event that has this prefix.
    pub(super) fn events(&self, prefix: &str) -> Vec<String> {
        let log = fs::read_to_string(self.dir.join("events")).unwrap_or_default();
        let complete = log.rsplit_once('\n').unwrap_or_default().0;
        let matching = complete
            .lines()
            .filter_map(|line| line.strip_prefix(prefix));
        matching.map(str::to_owned).collect()
    }

    pub(super) fn has(&self, event: &str) -> bool {
        self.events(event).iter().any(String::is_empty)
    }

    /// Waits until the StatefulSet has responded to `count` more records.
    pub(super) fn wait_for_writes(&self, count: usize) -> TestResult<()> {
        let responses = || self.events("acknowledged/").len() + self.events("rejected/").len();
        let wanted = responses() + count;
        until("writes through the node port", TIMEOUT / 2, || {
            error::ensure(responses() >= wanted, || {
                self.events("unknown/").pop().unwrap_or_default()
            })
        })
    }

    fn write_records(&self) -> TestResult<()> {
        loop {
            let record = unique_number();
            self.log(
                &match get(RECORDS_PORT, &format!("cgi-bin/write?{record}")) {
                    Ok(body) if body == "synced" => format!("acknowledged/{record}"),
                    Ok(body) if body.ends_with("failed") => format!("rejected/{record}: {body:?}"),
                    Ok(body) => format!("unknown/{record}: {body:?}"),
                    Err(error) => format!("unknown/{record}: {error}"),
                },
            )?;
            thread::sleep(WRITE_INTERVAL);
        }
    }

    fn respond(&self, mut stream: &TcpStream) -> TestResult<()> {
        stream.set_read_timeout(Some(READ_TIMEOUT))?;
        let lines = BufReader::new(stream).lines().map_while(Result::ok);
        let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
        let path = head.first().and_then(|line| line.split(' ').nth(1));
        let path = path.unwrap_or_default().trim_start_matches('/');
        self.log(path)?;
        let gate = path.strip_prefix("gate/");
        if gate.is_some_and(|name| !self.has(&format!("open/{name}"))) {
            return Ok(stream.write_all(b"HTTP/1.0 404 Not Found\r\n\r\n")?);
        }
        stream.write_all(b"HTTP/1.0 200 OK\r\n\r\n")?;
        if path == "upload" {
            std::io::copy(&mut File::open(self.dir.join(path))?, &mut stream)?;
        }
        Ok(())
    }
}

/// Returns the time in milliseconds, which an earlier campaign in the same VM cannot have used.
pub(super) fn unique_number() -> u128 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_millis()
}

/// Connects to a port of the VM.
pub(super) fn connect(port: u16) -> TestResult<TcpStream> {
    let address = SocketAddr::from(([10, 0, 0, 1], port));
    Ok(TcpStream::connect_timeout(&address, CONNECT_TIMEOUT)?)
}

/// Gets a page from a port of the VM, and returns its trimmed body.
pub(super) fn get(port: u16, path: &str) -> TestResult<String> {
    let mut stream = connect(port)?;
    stream.set_read_timeout(Some(READ_TIMEOUT))?;
    stream.write_all(format!("GET /{path} HTTP/1.0\r\nHost: m1\r\n\r\n").as_bytes())?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    let (head, body) = response.split_once("\r\n\r\n").unwrap_or_default();
    error::ensure(head.get(9..12) == Some("200"), || {
        format!("port {port} responds to /{path} with {response:?}")
    })?;
    Ok(body.trim().to_owned())
}
