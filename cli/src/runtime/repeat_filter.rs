//! Throttles the repeated warnings and errors of the whole process, including those of libraries.

use std::fmt::{self, Write};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;
use tracing::field::Field;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::fmt::FormattedFields;
use tracing_subscriber::fmt::format::{DefaultFields, JsonFields};
use tracing_subscriber::layer::Context;
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::{EnvFilter, Layer};

use super::repeats::{RepeatSummary, WarningRepeats};

/// The target of the records that count repeats.
const SUMMARY_TARGET: &str = "repeated";

/// Short compared with the minute between two summaries, and long enough for an idle process.
const SUMMARY_POLL_INTERVAL: Duration = Duration::from_secs(10);

/// A layer that suppresses repeats. Clones share the counts.
#[derive(Clone, Debug, Default)]
pub(super) struct RepeatFilter(Arc<Mutex<WarningRepeats>>);

/// Lets the summaries pass a filter that names only the targets of the warnings themselves.
pub(super) fn allow_summaries(filter: EnvFilter) -> EnvFilter {
    let directive = format!("{SUMMARY_TARGET}=warn").parse();
    filter.add_directive(directive.expect("a target and a level are a valid directive"))
}

impl RepeatFilter {
    /// Logs the counts of suppressed records when they are due, forever.
    pub(super) async fn log_summaries(self) {
        loop {
            tokio::time::sleep(SUMMARY_POLL_INTERVAL).await;
            let summaries = self.lock().take_summaries(Instant::now().into_std());
            summaries.iter().for_each(log_summary);
        }
    }

    fn lock(&self) -> MutexGuard<'_, WarningRepeats> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<S: Subscriber + for<'a> LookupSpan<'a>> Layer<S> for RepeatFilter {
    fn event_enabled(&self, event: &Event<'_>, context: Context<'_, S>) -> bool {
        let level = *event.metadata().level();
        // More verbose levels are greater.
        if level > Level::WARN || event.metadata().target() == SUMMARY_TARGET {
            return true;
        }
        let text = describe(event, &context);
        self.lock().observe(level, &text, Instant::now().into_std())
    }
}

/// Returns the record's spans, target and fields. A span may be all that names the task concerned.
fn describe<S>(event: &Event<'_>, context: &Context<'_, S>) -> String
where
    S: Subscriber + for<'a> LookupSpan<'a>,
{
    let mut text = String::new();
    let scope = context.event_scope(event).into_iter();
    for span in scope.flat_map(|scope| scope.from_root()) {
        let extensions = span.extensions();
        let plain = extensions.get::<FormattedFields<DefaultFields>>();
        let json = extensions.get::<FormattedFields<JsonFields>>();
        let fields = plain.map(|it| it.as_str()).or(json.map(|it| it.as_str()));
        text.extend([span.name(), "{", fields.unwrap_or_default(), "}: "]);
    }
    text.extend([event.metadata().target(), ":"]);
    event.record(&mut |field: &Field, value: &dyn fmt::Debug| {
        // Only a value that fails to format itself causes an error. The rest is still of use.
        let _partial = match field.name() {
            "message" => write!(text, " {value:?}"),
            name => write!(text, " {name}={value:?}"),
        };
    });
    text
}

fn log_summary(summary: &RepeatSummary) {
    let RepeatSummary {
        level,
        text,
        repeats,
    } = summary;
    if *level == Level::ERROR {
        tracing::error!(target: SUMMARY_TARGET, repeats, "{text}");
    } else {
        tracing::warn!(target: SUMMARY_TARGET, repeats, "{text}");
    }
}

#[cfg(test)]
mod tests {
    use tracing_subscriber::layer::SubscriberExt;

    use super::*;

    /// Logs ten records of each kind, and waits for their summaries.
    async fn log_repeats(repeats: RepeatFilter) {
        for _ in 0..10 {
            for peer in [2, 3] {
                tracing::warn!(target: "raft", peer, "no response");
            }
            for name in ["a", "b"] {
                let span = tracing::info_span!(target: "raft", "task", name);
                span.in_scope(|| tracing::error!(target: "raft", "failed"));
            }
            tracing::info!(target: "raft", "progress");
            tracing::warn!(target: "other", "filtered");
        }
        let summaries = tokio::time::timeout(Duration::from_secs(300), repeats.log_summaries());
        summaries.await.unwrap_err();
    }

    #[tokio::test(start_paused = true)]
    async fn repeats_are_counted_in_both_formats() {
        for is_json in [false, true] {
            let file = tempfile::NamedTempFile::new().unwrap();
            let repeats = RepeatFilter::default();
            let log = tracing_subscriber::fmt()
                .with_env_filter(allow_summaries(EnvFilter::new("raft=info")))
                .with_ansi(false)
                .with_writer(Arc::new(file.reopen().unwrap()));
            let _default = if is_json {
                tracing::subscriber::set_default(log.json().finish().with(repeats.clone()))
            } else {
                tracing::subscriber::set_default(log.finish().with(repeats.clone()))
            };
            log_repeats(repeats).await;
            let text = std::fs::read_to_string(file.path()).unwrap();
            let nine = if is_json {
                "\"repeats\":9"
            } else {
                "repeats=9"
            };
            for (part, count) in [
                ("no response", 4),
                ("failed", 4),
                ("ERROR", 4),
                (nine, 4),
                ("progress", 10),
                ("filtered", 0),
            ] {
                assert_eq!(text.matches(part).count(), count, "{part} in {text}");
            }
        }
    }
}
