//! The event stream of the operator API.

use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use door::{Answer, Body, Feed, FeedLimits};
use http::HeaderValue;
use http::header::CONTENT_TYPE;
use mesos::wire::{self, Format, Message};
use serde_json::{Value, json};
use tokio::sync::broadcast;
use tokio::time::{Instant, interval_at};

use crate::callers::Caller;
use crate::office::Office;
use crate::operator::board::Board;
use crate::operator::event::heartbeat;
use crate::operator::read::{self, View};
use crate::operator::refusal::Refusal;
use crate::operator::sheet::Sheet;
use crate::operator::sight::Sight;
use crate::scheduler::events::HEARTBEAT_S;

/// Subscribers of one server, as many as Mesos has.
const SUBSCRIBERS: usize = 1_000;

/// An event for all who may watch its object. It is encoded once for each format.
#[derive(Debug)]
pub(crate) struct News {
    plural: &'static str,
    namespace: String,
    event: Value,
    json: OnceLock<Bytes>,
    protobuf: OnceLock<Bytes>,
}

impl News {
    /// An event about an object of this kind and namespace.
    pub(crate) const fn new(plural: &'static str, namespace: String, event: Value) -> Self {
        Self {
            plural,
            namespace,
            event,
            json: OnceLock::new(),
            protobuf: OnceLock::new(),
        }
    }

    fn record(&self, format: Format) -> Bytes {
        let cell = match format {
            Format::Json => &self.json,
            Format::Protobuf => &self.protobuf,
        };
        cell.get_or_init(|| record(&self.event, format)).clone()
    }
}

fn record(event: &Value, format: Format) -> Bytes {
    let message = wire::encode(Message::MasterEvent, format, event);
    wire::record(&message).into()
}

/// The reader of one stream.
struct Subscriber {
    caller: Caller,
    /// What it has been shown. The stream ends when it loses the permission for any of that.
    sight: Mutex<Sight>,
}

/// What becomes of an event.
enum Delivery {
    Send,
    Skip,
    /// The subscriber has lost the permission, and would miss the event.
    End,
}

impl Subscriber {
    fn is_permitted(&self) -> bool {
        let sight = self.sight.lock().unwrap_or_else(PoisonError::into_inner);
        sight.holds(|plural, namespace| may_watch(&self.caller, plural, namespace))
    }

    fn delivery(&self, event: &News) -> Delivery {
        let mut sight = self.sight.lock().unwrap_or_else(PoisonError::into_inner);
        let is_allowed = may_watch(&self.caller, event.plural, &event.namespace);
        match (is_allowed, sight.reaches(event.plural, &event.namespace)) {
            (true, true) => Delivery::Send,
            (true, false) => {
                sight.extend(event.plural, &event.namespace);
                Delivery::Send
            }
            (false, true) => Delivery::End,
            (false, false) => Delivery::Skip,
        }
    }
}

fn may_watch(caller: &Caller, plural: &str, namespace: &str) -> bool {
    caller.may("watch", plural, (namespace, ""))
}

/// `SUBSCRIBE`: the whole state, and then what happens.
pub(crate) async fn subscribe(
    office: &Office,
    caller: &Caller,
    format: Format,
) -> Result<Answer, Refusal> {
    if office.mirror.listeners() >= SUBSCRIBERS {
        let message = format!("There are {SUBSCRIBERS} subscribers already; try another server");
        return Err(Refusal::later(message));
    }
    let (board, news) = office.mirror.listen(&office.client).await?;
    let (feed, body) = door::feed(FeedLimits::default());
    let mirror = office.mirror.clone();
    let seen = Sight::of(&board, |plural, namespace| {
        may_watch(caller, plural, namespace)
    });
    let subscriber = Subscriber {
        caller: caller.clone(),
        sight: Mutex::new(seen.clone()),
    };
    tokio::spawn(async move {
        let first = mirror.once(board, move |board| subscribed(&seen.filter(board), format));
        match first.await {
            Ok(first) => tokio::select! {
                biased;
                () = subscriber.caller.access_ended(|| subscriber.is_permitted()) => {}
                () = tell(feed, first, news, &subscriber, format) => {}
            },
            // The stream ends, and the client comes again.
            Err(refusal) => tracing::debug!(why = refusal.message, "a subscriber is sent away"),
        }
    });
    Ok(streamed(body, format))
}

fn streamed(body: Body, format: Format) -> Answer {
    let mut answer = Answer::new(body);
    let media = HeaderValue::from_static(format.media());
    answer.headers_mut().insert(CONTENT_TYPE, media);
    answer
}

/// Tells one subscriber until it is gone, or too far behind.
async fn tell(
    feed: Feed,
    first: Bytes,
    mut news: broadcast::Receiver<Arc<News>>,
    subscriber: &Subscriber,
    format: Format,
) {
    // The first heartbeat follows at once: some clients handle a record only when the next begins.
    let beat = record(&heartbeat(), format);
    if feed
        .send(first)
        .and_then(|()| feed.send(beat.clone()))
        .is_err()
    {
        return;
    }
    let pause = Duration::from_secs(HEARTBEAT_S.into());
    let mut beats = interval_at(Instant::now() + pause, pause);
    loop {
        let record = tokio::select! {
            () = feed.closed() => return,
            _ = beats.tick() => beat.clone(),
            heard = news.recv() => match heard {
                Ok(news) => match subscriber.delivery(&news) {
                    Delivery::Send => news.record(format),
                    Delivery::Skip => continue,
                    Delivery::End => return,
                },
                // It missed something, so it has to begin anew.
                Err(_) => return,
            },
        };
        if feed.send(record).is_err() {
            return;
        }
    }
}

/// `SUBSCRIBED`.
fn subscribed(board: &Board, format: Format) -> Vec<u8> {
    let mut sheet = Sheet::new(Message::MasterEvent, format);
    sheet.field("type", &"SUBSCRIBED".into());
    sheet.enter("subscribed");
    read::state(&View::new(board), &mut sheet);
    sheet.field("heartbeat_interval_seconds", &json!(f64::from(HEARTBEAT_S)));
    sheet.leave();
    wire::record(&sheet.end())
}
