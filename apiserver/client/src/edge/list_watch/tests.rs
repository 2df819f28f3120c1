//! List-watch tests against a scripted source.

use std::sync::Mutex;

use futures::stream;

use super::*;
use crate::error::FailureStatus;

/// The source's response to one request.
enum ScriptedResponse {
    Page(&'static [u8], Option<&'static str>),
    /// A watch that yields these events and versions, then ends.
    Watch(Vec<(Option<ListWatchUpdate<u8>>, &'static str)>),
    /// As above, but the watch stays open.
    Open(Vec<(Option<ListWatchUpdate<u8>>, &'static str)>),
    Fail(u16),
}

/// A source that follows a script and records its requests.
#[derive(Default)]
struct Script {
    acts: Mutex<VecDeque<ScriptedResponse>>,
    request: Mutex<Vec<String>>,
}

impl Script {
    fn new(acts: impl IntoIterator<Item = ScriptedResponse>) -> Self {
        Self {
            acts: Mutex::new(acts.into_iter().collect()),
            request: Mutex::default(),
        }
    }

    fn next(&self, request: String) -> Result<ScriptedResponse, ApiRequestError> {
        self.request.lock().unwrap().push(request);
        match self.acts.lock().unwrap().pop_front() {
            Some(ScriptedResponse::Fail(code)) => Err(failure(code)),
            Some(act) => Ok(act),
            None => Err(failure(418)),
        }
    }
}

fn failure(code: u16) -> ApiRequestError {
    FailureStatus {
        code,
        ..FailureStatus::default()
    }
    .into()
}

impl ListWatchSource for &Script {
    type Item = u8;

    fn name(&self) -> &'static str {
        "a script"
    }

    async fn list(&self, token: Option<&str>) -> Result<ListedPage<u8>, ApiRequestError> {
        let request = format!("list {}", token.unwrap_or("all"));
        let ScriptedResponse::Page(items, next) = self.next(request)? else {
            panic!("unexpected list request");
        };
        Ok(ListedPage {
            items: items.to_vec(),
            version: "5".into(),
            next: next.map(str::to_owned),
        })
    }

    async fn watch(&self, version: &str) -> Result<WatchEventStream<u8>, ApiRequestError> {
        let event = |(change, version): (_, &str)| {
            Ok(Event {
                change,
                version: version.to_owned(),
            })
        };
        Ok(match self.next(format!("watch {version}"))? {
            ScriptedResponse::Watch(events) => stream::iter(events).map(event).boxed(),
            ScriptedResponse::Open(events) => stream::iter(events)
                .map(event)
                .chain(stream::pending())
                .boxed(),
            ScriptedResponse::Page(..) | ScriptedResponse::Fail(_) => {
                panic!("unexpected watch request")
            }
        })
    }
}

/// Returns all changes until the script ends, with failures as status codes.
async fn collect_updates(script: &Script) -> Vec<Result<ListWatchUpdate<u8>, u16>> {
    let mut follow = ListWatcher::new(script, Backoff::constant(1));
    let mut seen = Vec::new();
    loop {
        match follow.next().await {
            Ok(change) => seen.push(Ok(change)),
            Err(refused) if refused.code() == Some(418) => return seen,
            Err(refused) => seen.push(Err(refused.code().unwrap())),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn paginated_list_is_followed_by_resuming_watches() {
    let script = Script::new([
        ScriptedResponse::Page(&[1], Some("p2")),
        ScriptedResponse::Fail(503),
        ScriptedResponse::Page(&[2], None),
        ScriptedResponse::Watch(vec![(Some(ListWatchUpdate::Item(3)), "6"), (None, "8")]),
        ScriptedResponse::Fail(500),
        ScriptedResponse::Watch(vec![(Some(ListWatchUpdate::Deleted(1)), "9")]),
    ]);
    let expected = [
        Ok(ListWatchUpdate::Reset),
        Ok(ListWatchUpdate::Item(1)),
        Err(503),
        Ok(ListWatchUpdate::Item(2)),
        Ok(ListWatchUpdate::Synced("5".into())),
        Ok(ListWatchUpdate::Item(3)),
        Err(500),
        Ok(ListWatchUpdate::Deleted(1)),
    ];
    assert_eq!(collect_updates(&script).await, expected);
    let request = script.request.lock().unwrap().join(", ");
    assert_eq!(
        request,
        "list all, list p2, list p2, watch 5, watch 8, watch 8, watch 9"
    );
}

#[tokio::test(start_paused = true)]
async fn expired_version_relists_without_an_error() {
    let script = Script::new([
        ScriptedResponse::Page(&[1], None),
        ScriptedResponse::Fail(410),
        ScriptedResponse::Page(&[2], Some("p2")),
        ScriptedResponse::Fail(410),
        ScriptedResponse::Page(&[2], None),
    ]);
    let synced = || Ok(ListWatchUpdate::Synced("5".into()));
    let expected = [
        Ok(ListWatchUpdate::Reset),
        Ok(ListWatchUpdate::Item(1)),
        synced(),
        Ok(ListWatchUpdate::Reset),
        Ok(ListWatchUpdate::Item(2)),
        Ok(ListWatchUpdate::Reset),
        Ok(ListWatchUpdate::Item(2)),
        synced(),
    ];
    assert_eq!(collect_updates(&script).await, expected);
}

#[tokio::test(start_paused = true)]
async fn received_updates_are_returned_without_waiting() {
    let script = Script::new([
        ScriptedResponse::Page(&[], None),
        ScriptedResponse::Open(vec![
            (Some(ListWatchUpdate::Item(1)), "6"),
            (None, "7"),
            (Some(ListWatchUpdate::Item(2)), "8"),
        ]),
    ]);
    let mut follow = ListWatcher::new(&script, Backoff::constant(1));
    for _ in 0..2 {
        follow.next().await.unwrap();
    }
    assert_eq!(follow.try_next(), None, "the watch is not open yet");
    assert_eq!(follow.next().await.unwrap(), ListWatchUpdate::Item(1));
    assert_eq!(follow.try_next(), Some(ListWatchUpdate::Item(2)));
    assert_eq!(follow.try_next(), None);
}

#[tokio::test(start_paused = true)]
async fn backs_off_when_watches_close_immediately() {
    let watches = (0..5).map(|_| ScriptedResponse::Watch(Vec::new()));
    let script = Script::new(std::iter::once(ScriptedResponse::Page(&[], None)).chain(watches));
    let mut follow = ListWatcher::new(&script, Backoff::constant(20));
    let began = Instant::now();
    while follow.next().await.is_ok() {}
    assert!(
        began.elapsed() >= Duration::from_millis(100),
        "{:?}",
        began.elapsed()
    );
}

#[tokio::test(start_paused = true)]
async fn a_watch_that_delivered_changes_resumes_without_a_backoff() {
    let script = Script::new([
        ScriptedResponse::Page(&[], None),
        ScriptedResponse::Watch(vec![(Some(ListWatchUpdate::Item(1)), "6")]),
        ScriptedResponse::Watch(vec![(Some(ListWatchUpdate::Item(2)), "7")]),
    ]);
    let mut follow = ListWatcher::new(&script, Backoff::constant(3_600_000));
    for _ in 0..3 {
        follow.next().await.unwrap();
    }
    let next = tokio::time::timeout(Duration::from_secs(10), follow.next()).await;
    assert_eq!(next.unwrap().unwrap(), ListWatchUpdate::Item(2));
}

#[tokio::test(start_paused = true)]
async fn idle_watch_is_reopened() {
    let script = Script::new([
        ScriptedResponse::Page(&[], None),
        ScriptedResponse::Open(Vec::new()),
        ScriptedResponse::Watch(vec![(Some(ListWatchUpdate::Item(1)), "6")]),
    ]);
    let mut follow = ListWatcher::new(&script, Backoff::constant(1));
    follow.watch_timeout = Duration::from_millis(20);
    for _ in 0..2 {
        follow.next().await.unwrap();
    }
    assert_eq!(follow.next().await.unwrap(), ListWatchUpdate::Item(1));
}
