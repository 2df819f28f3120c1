//! A local mock master or agent with scripted replies. `tests/java` uses it too.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Receiver, Sender};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use crate::fields::{self, ProtoBuilder};

/// Timeout for every wait, long enough for a loaded host.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(20);

/// The mock's reply to a call.
pub(crate) enum MockReply {
    /// A status, headers and a body.
    Plain(u16, String),
    /// A stream with these events. It stays open.
    Events(Vec<Vec<u8>>),
}

/// A mock server that can be killed.
pub(crate) struct Master {
    /// `host:port`.
    pub(crate) address: String,
    calls: Receiver<Vec<u8>>,
    sockets: Arc<Mutex<Vec<TcpStream>>>,
    is_dead: Arc<AtomicBool>,
}

impl Master {
    /// Starts a master that responds to each call with `reply(call type)`.
    pub(crate) fn start(reply: impl Fn(u64) -> MockReply + Send + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let (sender, calls) = mpsc::channel();
        let master = Self {
            address,
            calls,
            sockets: Arc::default(),
            is_dead: Arc::default(),
        };
        let (sockets, is_dead) = (Arc::clone(&master.sockets), Arc::clone(&master.is_dead));
        let reply = Arc::new(Mutex::new(reply));
        thread::spawn(move || {
            for socket in listener.incoming() {
                if is_dead.load(Ordering::SeqCst) {
                    return;
                }
                let socket = socket.unwrap();
                sockets.lock().unwrap().push(socket.try_clone().unwrap());
                let (sender, reply) = (sender.clone(), Arc::clone(&reply));
                thread::spawn(move || serve(socket, &sender, |kind| reply.lock().unwrap()(kind)));
            }
        });
        master
    }

    /// Starts a master that accepts every call and sends these events to each new subscriber.
    pub(crate) fn accepting_all(events: Vec<Vec<u8>>) -> Self {
        Self::start(move |kind| match kind {
            1 => MockReply::Events([vec![subscribed()], events.clone()].concat()),
            _ => MockReply::Plain(202, String::new()),
        })
    }

    /// Closes every connection, and the port.
    pub(crate) fn kill(&self) {
        self.is_dead.store(true, Ordering::SeqCst);
        // Wake the accept thread so that it closes the listener.
        drop(TcpStream::connect(&self.address));
        for socket in self.sockets.lock().unwrap().drain(..) {
            _ = socket.shutdown(Shutdown::Both);
        }
    }

    /// Returns the number of connections accepted so far.
    pub(crate) fn connections(&self) -> usize {
        self.sockets.lock().unwrap().len()
    }

    /// The next call: its type and its bytes.
    pub(crate) fn next_call(&self) -> (u64, Vec<u8>) {
        let call = self.next_bytes();
        (fields::number(&call, 2).unwrap(), call)
    }

    /// The bytes of the next call.
    pub(crate) fn next_bytes(&self) -> Vec<u8> {
        self.calls.recv_timeout(TIMEOUT).expect("a call")
    }
}

impl Drop for Master {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Serves the requests of one connection.
fn serve(mut socket: TcpStream, calls: &Sender<Vec<u8>>, reply: impl Fn(u64) -> MockReply) {
    while let Some(call) = request(&mut socket) {
        let kind = fields::number(&call, 2).or(fields::number(&call, 3));
        let reply = reply(kind.unwrap());
        _ = calls.send(call);
        let response = match reply {
            MockReply::Plain(status, headers) => {
                format!("HTTP/1.1 {status} X\r\nContent-Length: 4\r\n{headers}\r\ntext")
                    .into_bytes()
            }
            MockReply::Events(events) => {
                let head =
                    "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\nMesos-Stream-Id: s\r\n\r\n";
                let chunks = events.iter().flat_map(|event| {
                    let record = [event.len().to_string().as_bytes(), b"\n", event].concat();
                    let size = format!("{:x}\r\n", record.len());
                    [size.as_bytes(), &record, b"\r\n"].concat()
                });
                head.bytes().chain(chunks).collect()
            }
        };
        if socket.write_all(&response).is_err() {
            return;
        }
    }
}

fn request(socket: &mut TcpStream) -> Option<Vec<u8>> {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        let mut byte = [0];
        socket.read_exact(&mut byte).ok()?;
        head.push(byte[0]);
    }
    let head = String::from_utf8(head).unwrap();
    let length = head.split("content-length: ").nth(1)?;
    let mut body = vec![0; length.split("\r\n").next()?.parse().unwrap()];
    socket.read_exact(&mut body).ok()?;
    Some(body)
}

/// An id of any kind.
pub(crate) fn id(value: &str) -> Vec<u8> {
    ProtoBuilder::new().bytes(1, value).build()
}

/// The event SUBSCRIBED for a scheduler.
pub(crate) fn subscribed() -> Vec<u8> {
    let body = ProtoBuilder::new()
        .bytes(1, id("f-1"))
        .double(2, 15.0)
        .build();
    ProtoBuilder::new().number(1, 1).bytes(2, body).build()
}

/// The event OFFERS, with one offer.
pub(crate) fn offers() -> Vec<u8> {
    let offer = ProtoBuilder::new().bytes(1, id("o")).build();
    let body = ProtoBuilder::new().bytes(1, offer).build();
    ProtoBuilder::new().number(1, 2).bytes(3, body).build()
}
