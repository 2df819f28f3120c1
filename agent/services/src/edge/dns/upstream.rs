//! Queries other resolvers. One that has not responded is tried last until it does again.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use domain::base::Message;
use domain::base::iana::Rcode;
use stoa_client::random_u64;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::dns::cache::DnsCache;
use crate::dns::message::{DnsTransport, UpstreamQuestion, UpstreamResponse, response_code};
use crate::edge::ambient::{lock, now};
use crate::edge::net::{self, DATAGRAM_BYTES_MAX};

/// How long one resolver may take. Two attempts fit into a client's usual timeout of five seconds.
const UPSTREAM_TIMEOUT: Duration = Duration::from_secs(2);

/// How often a silent resolver gets a copy of a query, for which no client waits.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// The other resolvers, and what they have said.
#[derive(Debug, Default)]
pub(super) struct Upstreams {
    /// The host's resolvers, and the responses since they last changed.
    cache: Mutex<(Vec<SocketAddr>, DnsCache)>,
    states: Mutex<BTreeMap<SocketAddr, ResolverState>>,
}

#[derive(Clone, Copy, Debug)]
enum ResolverState {
    Responded { at: Instant },
    Silent { probe_at: Instant },
}

impl Upstreams {
    /// Returns a response from the cache. That is emptied if the host has other resolvers now.
    pub(super) fn cached(
        &self,
        question: &UpstreamQuestion,
        of_host: &[SocketAddr],
    ) -> Option<UpstreamResponse> {
        let mut cache = lock(&self.cache);
        if cache.0 != of_host {
            *cache = (of_host.to_vec(), DnsCache::default());
        }
        cache.1.get(question, now())
    }

    /// Returns the first useful response, or else the last error that a resolver has sent.
    pub(super) async fn resolve(
        self: &Arc<Self>,
        question: UpstreamQuestion,
        resolvers: Vec<SocketAddr>,
    ) -> Option<UpstreamResponse> {
        let is_silent = |resolver: &SocketAddr| {
            matches!(
                lock(&self.states).get(resolver),
                Some(ResolverState::Silent { .. })
            )
        };
        let (silent, others): (Vec<_>, Vec<_>) = resolvers.into_iter().partition(is_silent);
        if !others.is_empty() {
            for resolver in &silent {
                self.probe_if_due(*resolver, &question);
            }
        }
        let mut last = None;
        for resolver in others.iter().chain(&silent) {
            // A resolver that reports an error is more likely to be right than a silent one is to respond.
            if last.is_some() && silent.contains(resolver) {
                break;
            }
            last = Box::pin(self.query(*resolver, &question))
                .await
                .map(Arc::new)
                .or(last);
            if last
                .as_ref()
                .is_some_and(|it| ![Rcode::SERVFAIL, Rcode::REFUSED].contains(&it.header().rcode()))
            {
                break;
            }
        }
        let message = last?;
        lock(&self.cache).1.put(question, &message, now());
        Some(UpstreamResponse { message, age_s: 0 })
    }

    fn probe_if_due(self: &Arc<Self>, resolver: SocketAddr, question: &UpstreamQuestion) {
        if let Some(ResolverState::Silent { probe_at }) = lock(&self.states).get_mut(&resolver)
            && *probe_at <= now()
        {
            *probe_at = now() + PROBE_INTERVAL;
            let this = Arc::clone(self);
            let question = question.clone();
            tokio::spawn(async move { this.query(resolver, &question).await });
        }
    }

    async fn query(
        &self,
        resolver: SocketAddr,
        question: &UpstreamQuestion,
    ) -> Option<Message<Vec<u8>>> {
        let began = now();
        let response = query_fully(resolver, question).await;
        let mut states = lock(&self.states);
        match (&response, states.get(&resolver)) {
            (Some(_), _) => _ = states.insert(resolver, ResolverState::Responded { at: now() }),
            // Only this name is slow.
            (None, Some(ResolverState::Responded { at })) if *at > began => {}
            (None, Some(ResolverState::Silent { .. })) => {}
            (None, Some(ResolverState::Responded { .. }) | None) => {
                states.insert(
                    resolver,
                    ResolverState::Silent {
                        probe_at: now() + PROBE_INTERVAL,
                    },
                );
            }
        }
        response
    }
}

/// Repeats a query without EDNS if the resolver rejects that, and over TCP if the response is too large.
async fn query_fully(
    resolver: SocketAddr,
    question: &UpstreamQuestion,
) -> Option<Message<Vec<u8>>> {
    let attempt = async |has_edns, transport| {
        let query = question.query(random_u64() as u16, has_edns);
        let response = timeout(UPSTREAM_TIMEOUT, exchange(resolver, &query, transport))
            .await
            .ok()?
            .ok()?;
        response_code(&query, &response)?;
        Message::from_octets(response).ok()
    };
    let mut response = attempt(true, DnsTransport::Udp).await?;
    let has_edns = response.header().rcode() != Rcode::FORMERR;
    if !has_edns {
        response = attempt(false, DnsTransport::Udp).await?;
    }
    if response.header().tc() {
        return attempt(has_edns, DnsTransport::Tcp)
            .await
            .or(Some(response));
    }
    Some(response)
}

pub(super) async fn exchange(
    upstream: SocketAddr,
    query: &[u8],
    transport: DnsTransport,
) -> io::Result<Vec<u8>> {
    if transport == DnsTransport::Tcp {
        let mut stream = TcpStream::connect(upstream).await?;
        write_framed(&mut stream, query).await?;
        return read_framed(&mut stream).await;
    }
    let socket = net::connect_udp(upstream).await?;
    socket.send(query).await?;
    let mut response = Vec::with_capacity(DATAGRAM_BYTES_MAX);
    while response_code(query, &response).is_none() {
        response.clear();
        socket.recv_buf(&mut response).await?;
    }
    Ok(response.as_slice().to_vec())
}

pub(super) async fn read_framed(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut message = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut message).await?;
    Ok(message)
}

pub(super) async fn write_framed(stream: &mut TcpStream, message: &[u8]) -> io::Result<()> {
    let length = u16::try_from(message.len()).map_err(io::Error::other)?;
    let framed = [&length.to_be_bytes()[..], message].concat();
    stream.write_all(&framed).await
}
