//! Files from servers: asked for, followed where they are, and tried again from where they broke off.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use client::chain;
use client::edge::proxy;
use client::proxy::Protocol;
use http::header::{ACCEPT, AUTHORIZATION, IF_RANGE, RANGE, USER_AGENT, VIA};
use http::{Request, Response, Uri, request};
use http_body_util::{BodyExt, Limited};
use kube::client::Body;
use kube::{Client, Config};
use tokio::time::{sleep, timeout};
use tracing::debug;

use super::places::Places;
use super::sink::Sink;
use crate::fetch::address::Address;
use crate::fetch::answer::{Next, Stamp, judge};
use crate::fetch::problem::Problem;

/// How patient the agent is with a server.
#[derive(Clone, Debug)]
pub(crate) struct Pace {
    /// Longest time without a byte: Mesos's.
    pub(crate) stall: Duration,
    /// Pauses before another try.
    pub(crate) pauses: Vec<Duration>,
}

impl Default for Pace {
    fn default() -> Self {
        Self {
            stall: Duration::from_secs(60),
            pauses: [1, 5].map(Duration::from_secs).to_vec(),
        }
    }
}

/// Most redirections followed, as in Go.
pub(crate) const REDIRECTS_MAX: usize = 10;

/// A try that brought so many bytes was a good one: a large file may break off more often than a small one.
const GAIN: u64 = 16 << 20;

/// A file that is wanted from a server.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Wish<'a> {
    /// Where it is.
    pub(crate) address: &'a Address,
    /// The version of which there is a copy.
    pub(crate) known: Option<&'a Stamp>,
    /// True when a digest will show whether it is the right file, wherever it came from.
    pub(crate) has_digest: bool,
}

/// What came of a wish.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Got {
    /// The copy is the present version.
    Same,
    /// The file, with the stamp of its version.
    File(Stamp),
}

/// Connections to servers, which the files of one run share.
pub(crate) struct Web {
    pace: Pace,
    /// Places for the transfers of all runs.
    places: Arc<Places>,
    clients: Mutex<BTreeMap<String, Client>>,
}

impl Web {
    pub(crate) fn new(pace: Pace, places: Arc<Places>) -> Self {
        Self {
            pace,
            places,
            clients: Mutex::default(),
        }
    }

    /// Writes a file into the sink.
    pub(crate) async fn download(&self, wish: Wish<'_>, sink: &mut Sink) -> Result<Got, Problem> {
        let (mut stamp, mut failures) = (Stamp::default(), 0);
        loop {
            let before = sink.got();
            let problem = match self.attempt(wish, &mut stamp, sink).await {
                Ok(got) => return Ok(got),
                Err(problem) => problem,
            };
            if sink.got().saturating_sub(before) >= GAIN {
                failures = 0;
            }
            // Whoever has a copy need not wait for a server that does not answer.
            let has_copy = wish.known.is_some() && sink.got() == 0;
            let pause = self.pace.pauses.get(failures);
            let Some(pause) = pause.filter(|_| problem.may_pass() && !has_copy) else {
                return Err(problem);
            };
            debug!(address = %wish.address, %problem, "trying again to fetch a file");
            failures += 1;
            sleep(*pause).await;
        }
    }

    async fn attempt(
        &self,
        wish: Wish<'_>,
        stamp: &mut Stamp,
        sink: &mut Sink,
    ) -> Result<Got, Problem> {
        let place = self.places.enter(wish.address.server()).await;
        let _place = place.ok_or(Problem::Stopped)?;
        let mut address = wish.address.clone();
        for _ in 0..=REDIRECTS_MAX {
            let answer = self.ask(&address, wish, stamp, sink.got()).await?;
            let (status, headers) = (answer.status(), answer.headers());
            match judge(status, headers, sink.got())? {
                Next::Begin(whole) => {
                    *stamp = Stamp::of(headers);
                    sink.begin(whole).await?;
                }
                Next::GoOn(whole) => sink.go_on(whole)?,
                Next::BeginAnew => {
                    sink.begin(None).await?;
                    return Err(broken(sink, "the server cannot go on from there"));
                }
                Next::Same if wish.known.is_some() => return Ok(Got::Same),
                Next::Same => return Err(Problem::Answered(status)),
                Next::Elsewhere(place) => {
                    address = follow(&address, &place, wish.has_digest)?;
                    continue;
                }
            }
            self.pour(answer.into_body(), sink).await?;
            return Ok(Got::File(stamp.clone()));
        }
        let why = "it leads from one address to another without an end";
        Err(Problem::Unfit(why.to_owned()))
    }

    /// Asks for the file, or for the rest of it.
    async fn ask(
        &self,
        address: &Address,
        wish: Wish<'_>,
        stamp: &Stamp,
        got: u64,
    ) -> Result<Response<Body>, Problem> {
        let mut request = Request::get(address.path()).header(ACCEPT, "*/*");
        for (name, value) in wish.known.map(Stamp::unless_same).unwrap_or_default() {
            request = request.header(name, value);
        }
        let version = stamp.if_range();
        if got > 0 && (version.is_some() || wish.has_digest) {
            request = request.header(RANGE, format!("bytes={got}-"));
            if let Some(version) = version {
                request = request.header(IF_RANGE, version);
            }
        }
        self.send(address, request).await
    }

    /// Sends a request to the server of an address, with the credentials of the address, and waits for the head of
    /// the answer.
    pub(crate) async fn send(
        &self,
        address: &Address,
        request: request::Builder,
    ) -> Result<Response<Body>, Problem> {
        let agent = concat!("stoa/", env!("CARGO_PKG_VERSION"));
        // The task chooses the address, which may be or redirect to a port that trusts local clients.
        let request = request.header(VIA, door::owner::AGENT_VIA);
        let mut request = request.header(USER_AGENT, agent);
        if let Some(value) = address.authorization() {
            request = request.header(AUTHORIZATION, value);
        }
        let request = request.body(Body::empty());
        let request = request.map_err(|error| Problem::Unfit(error.to_string()))?;
        let client = self.client(address)?;
        match timeout(self.pace.stall, client.send(request)).await {
            Ok(answer) => answer.map_err(|error| unreached(&error)),
            Err(_elapsed) => Err(self.stalled()),
        }
    }

    /// The bytes of an answer, if there are no more than `most`.
    pub(crate) async fn read(&self, body: Body, most: usize) -> Result<Bytes, Problem> {
        match timeout(self.pace.stall, Limited::new(body, most).collect()).await {
            Ok(Ok(whole)) => Ok(whole.to_bytes()),
            Ok(Err(error)) => Err(Problem::Broken {
                got: 0,
                why: chain(&*error),
            }),
            Err(_elapsed) => Err(self.stalled()),
        }
    }

    async fn pour(&self, mut body: Body, sink: &mut Sink) -> Result<(), Problem> {
        loop {
            match timeout(self.pace.stall, body.frame()).await {
                Ok(Some(Ok(frame))) => {
                    if let Ok(bytes) = frame.into_data() {
                        sink.take(&bytes).await?;
                    }
                }
                Ok(Some(Err(error))) => return Err(broken(sink, &chain(&error))),
                Ok(None) if sink.missing() > 0 => {
                    return Err(broken(sink, "the server had announced more"));
                }
                Ok(None) => return Ok(()),
                Err(_elapsed) => return Err(self.stalled()),
            }
        }
    }

    fn stalled(&self) -> Problem {
        Problem::Stalled(self.pace.stall.as_secs())
    }

    fn client(&self, address: &Address) -> Result<Client, Problem> {
        let server = address.server();
        let mut clients = self.clients.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(client) = clients.get(&server) {
            return Ok(client.clone());
        }
        let client = connect(address)?;
        clients.insert(server, client.clone());
        Ok(client)
    }
}

/// A client of one server, through the proxy that the agent's environment names for it.
fn connect(address: &Address) -> Result<Client, Problem> {
    let server: Result<Uri, _> = address.server().parse();
    let server = server.map_err(|error| Problem::Unfit(error.to_string()))?;
    let proxy = proxy::of_environment(&server);
    let mut config = Config::new(server);
    config.default_retry = false;
    let is_proxy_secure = proxy
        .as_ref()
        .is_some_and(|proxy| proxy.protocol == Protocol::Https);
    let is_secure = address.is_secure() || is_proxy_secure;
    if !is_secure {
        // A machine without certificates can still fetch over plain HTTP.
        config.root_cert = Some(Vec::new());
    }
    let client = match proxy {
        None => Client::try_from(config),
        Some(proxy) => proxy::client(config, proxy),
    };
    client.map_err(|error| {
        let why = chain(&error);
        Problem::Unfit(if is_secure {
            format!(
                "this machine knows no authority to check the server's certificate by ({why}); \
                 install its package ca-certificates"
            )
        } else {
            why
        })
    })
}

/// Where a redirection leads. Nobody could tell what came over a plain connection, but by its digest.
pub(crate) fn follow(from: &Address, place: &str, has_digest: bool) -> Result<Address, Problem> {
    let next = from.redirected(place);
    let next = next.map_err(|why| Problem::Unfit(format!("it leads to another address: {why}")))?;
    if from.is_secure() && !next.is_secure() && !has_digest {
        return Err(Problem::Unfit(format!(
            "it leads from https to plain http, to {next}; write its digest, or that address itself"
        )));
    }
    Ok(next)
}

fn unreached(error: &kube::Error) -> Problem {
    let why = chain(error);
    if why.contains("certificate") {
        // It will not be another one in a second.
        return Problem::Unfit(format!(
            "the server's certificate is not trusted here: {why}"
        ));
    }
    Problem::Unreached(why)
}

fn broken(sink: &Sink, why: &str) -> Problem {
    Problem::Broken {
        got: sink.got(),
        why: why.to_owned(),
    }
}
