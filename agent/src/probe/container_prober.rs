//! Probe state of one container from start to exit: takes probe results and the time, returns the
//! probes that are due and the verdict.

use serde::{Deserialize, Serialize};

use super::spec::{ProbeKind, ProbeSpec};

/// Minimum interval between changes of the reported not-ready reason. Some probes fail with
/// different output every time.
const REASON_INTERVAL_MS: u64 = 60_000;

/// The probe state of one container since its last start.
#[derive(Clone, Debug)]
pub(crate) struct ContainerProber {
    probes: Vec<ProbeTracker>,
    results: ProbeResults,
    /// Why the container is not ready, and when that reason was recorded.
    reason: Option<(String, u64)>,
    /// Whether the container is being stopped because a probe failed. If so, no more probes run.
    has_failed: bool,
}

/// A container's probe results, which persist across agent restarts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ProbeResults {
    /// Whether the container's startup probe has succeeded. True if it has no startup probe.
    pub(crate) is_started: bool,
    /// Whether the container's readiness probe passes. True if it has no readiness probe.
    pub(crate) is_ready: bool,
}

/// One probe and its recent results.
#[derive(Clone, Debug)]
struct ProbeTracker {
    probe: ProbeSpec,
    /// The time of the probe's next attempt.
    next_ms: u64,
    /// Whether an attempt is in flight.
    is_in_flight: bool,
    /// Whether the next result is that of a startup probe's first attempt. That attempt precedes a
    /// kubelet's, so that a quick program does not wait for a period, and only its success counts.
    is_early: bool,
    /// The last result, and how many times in a row it occurred.
    streak: (bool, u32),
}

/// A probe failure that requires stopping the container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ProbeFailure {
    /// Which probe failed, and its last error.
    pub(crate) reason: String,
    /// The grace period for stopping the container. `None` means that the task's grace period
    /// applies.
    pub(crate) grace_ms: Option<u64>,
}

impl ContainerProber {
    /// Creates the probe state of a container that started at `since_ms`.
    pub(crate) fn new(probes: Vec<ProbeSpec>, since_ms: u64) -> Self {
        let has = |kind| probes.iter().any(|probe| probe.kind == kind);
        let results = ProbeResults {
            is_started: !has(ProbeKind::Startup),
            is_ready: !has(ProbeKind::Readiness),
        };
        let tracker = |probe: ProbeSpec| ProbeTracker::new(probe, since_ms);
        Self {
            probes: probes.into_iter().map(tracker).collect(),
            results,
            reason: None,
            has_failed: false,
        }
    }

    /// Resumes probing after an agent restart, with no failures counted for the downtime. `spread`
    /// is any number that differs between runs, so that the runs are not all probed at once.
    pub(crate) fn resume(&mut self, results: ProbeResults, now_ms: u64, spread: u64) {
        self.results = results;
        for tracker in &mut self.probes {
            tracker.postpone(now_ms.saturating_add(spread % tracker.probe.period_ms.max(1)));
        }
    }

    /// Whether the container has any probe.
    pub(crate) const fn has_probes(&self) -> bool {
        !self.probes.is_empty()
    }

    /// Returns the current probe results.
    pub(crate) const fn results(&self) -> ProbeResults {
        self.results
    }

    /// Whether the container is ready. Returns `None` if it has no readiness probe.
    pub(crate) fn ready(&self) -> Option<bool> {
        let is_requested = |tracker: &ProbeTracker| tracker.probe.kind == ProbeKind::Readiness;
        let ProbeResults {
            is_started,
            is_ready,
        } = self.results;
        let has_probe = self.probes.iter().any(is_requested);
        has_probe.then_some(is_started && is_ready && !self.has_failed)
    }

    /// Returns the reason why the container is not ready, taken from the last recorded probe
    /// failure.
    pub(crate) fn reason(&self) -> Option<&str> {
        self.reason.as_ref().map(|(reason, _since)| reason.as_str())
    }

    /// Returns the time of the next probe, in milliseconds.
    pub(crate) fn wake_ms(&self) -> Option<u64> {
        let waiting = self
            .probes
            .iter()
            .filter(|tracker| self.is_enabled(tracker));
        waiting.map(|tracker| tracker.next_ms).min()
    }

    /// Returns the probes that are due, with their indexes. Each returned probe counts as in flight
    /// until [`Self::on_result`] is called for it.
    pub(crate) fn take_due(&mut self, now_ms: u64) -> Vec<(usize, ProbeSpec)> {
        let open: Vec<bool> = self
            .probes
            .iter()
            .map(|tracker| self.is_enabled(tracker))
            .collect();
        let mut due = Vec::new();
        for (number, (tracker, is_open)) in self.probes.iter_mut().zip(open).enumerate() {
            if is_open && tracker.next_ms <= now_ms {
                tracker.is_in_flight = true;
                tracker.next_ms = now_ms.saturating_add(tracker.probe.period_ms);
                due.push((number, tracker.probe.clone()));
            }
        }
        due
    }

    /// Records a probe result. Returns a failure if a startup or liveness probe has reached its
    /// failure threshold.
    pub(crate) fn on_result(
        &mut self,
        index: usize,
        result: Result<(), String>,
        now_ms: u64,
    ) -> Option<ProbeFailure> {
        let tracker = self.probes.get_mut(index)?;
        tracker.is_in_flight = false;
        let is_early = std::mem::take(&mut tracker.is_early);
        if result.is_ok() || !is_early {
            tracker.record(result.is_ok());
        }
        let count = tracker.streak.1;
        let probe = &tracker.probe;
        match (probe.kind, result) {
            (ProbeKind::Startup, Ok(())) => {
                if count >= probe.success_threshold {
                    let started_ms = if is_early { tracker.next_ms } else { now_ms };
                    self.on_started(started_ms);
                }
            }
            (ProbeKind::Readiness, Ok(())) => {
                if count >= probe.success_threshold {
                    (self.results.is_ready, self.reason) = (true, None);
                }
            }
            (ProbeKind::Liveness, Ok(())) => {}
            (ProbeKind::Readiness, Err(reason)) => {
                self.results.is_ready &= count < probe.failure_threshold;
                self.record_reason(reason, now_ms);
            }
            (ProbeKind::Startup | ProbeKind::Liveness, Err(reason))
                if count >= probe.failure_threshold =>
            {
                self.has_failed = true;
                let reason = probe.failure_message(count, &reason);
                let grace_ms = probe.grace_ms;
                return Some(ProbeFailure { reason, grace_ms });
            }
            (ProbeKind::Startup, Err(reason)) => self.record_reason(reason, now_ms),
            (ProbeKind::Liveness, Err(_once)) => {}
        }
        None
    }

    /// Enables the other probes. `started_ms` is when a kubelet would have noticed the start, and
    /// its next liveness probe would come up to a period later.
    fn on_started(&mut self, started_ms: u64) {
        self.results.is_started = true;
        self.reason = None;
        for tracker in &mut self.probes {
            if tracker.probe.kind == ProbeKind::Liveness {
                tracker.postpone(started_ms.saturating_add(tracker.probe.period_ms));
            }
        }
    }

    fn record_reason(&mut self, reason: String, now_ms: u64) {
        let is_fresh = |since_ms: u64| now_ms.saturating_sub(since_ms) < REASON_INTERVAL_MS;
        if self.results.is_ready && self.results.is_started {
            return;
        }
        if !self
            .reason
            .as_ref()
            .is_some_and(|(_, since_ms)| is_fresh(*since_ms))
        {
            self.reason = Some((reason, now_ms));
        }
    }

    /// Whether a probe may run once it is due.
    const fn is_enabled(&self, tracker: &ProbeTracker) -> bool {
        let has_turn = match tracker.probe.kind {
            ProbeKind::Startup => !self.results.is_started,
            ProbeKind::Readiness | ProbeKind::Liveness => self.results.is_started,
        };
        has_turn && !tracker.is_in_flight && !self.has_failed
    }
}

impl ProbeTracker {
    /// A kubelet probes at the ticks of a timer that starts before the container, so its first
    /// attempt comes up to a period after the initial delay. Programs rely on that time, and no
    /// failure within it may stop them.
    fn new(probe: ProbeSpec, since_ms: u64) -> Self {
        let delay_ms = match probe.kind {
            ProbeKind::Startup | ProbeKind::Readiness => probe.delay_ms,
            ProbeKind::Liveness => probe.delay_ms + probe.period_ms,
        };
        Self {
            next_ms: since_ms.saturating_add(delay_ms),
            is_early: probe.kind == ProbeKind::Startup,
            probe,
            is_in_flight: false,
            streak: (true, 0),
        }
    }

    fn postpone(&mut self, until_ms: u64) {
        self.next_ms = self.next_ms.max(until_ms);
    }

    const fn record(&mut self, is_success: bool) {
        let (before, count) = self.streak;
        self.streak = if before == is_success {
            (is_success, count.saturating_add(1))
        } else {
            (is_success, 1)
        };
    }
}

impl ProbeSpec {
    fn failure_message(&self, count: u32, reason: &str) -> String {
        let what = match self.kind {
            ProbeKind::Startup => "startup probe",
            ProbeKind::Readiness => "readiness probe",
            ProbeKind::Liveness => "liveness probe",
        };
        let times = if count == 1 {
            String::new()
        } else {
            format!(" {count} times")
        };
        format!("its {what} failed{times}: {reason}")
    }
}

#[cfg(test)]
mod tests {
    use std::fmt::Write;

    use serde_json::{Value, json};

    use super::*;
    use crate::probe::spec::probe_specs;

    fn all(probes: &Value) -> Vec<ProbeSpec> {
        let mut container = json!({"name": "main"});
        for (name, more) in probes.as_object().unwrap() {
            container[name] = json!({"tcpSocket": {"port": 1}});
            for (key, value) in more.as_object().unwrap() {
                container[name][key] = value.clone();
            }
        }
        probe_specs(&serde_json::from_value(container).unwrap(), &[], true)
    }

    /// Feeds one result to each probe that comes due: `+` for success, `-` for failure. Returns one
    /// line per result: second, probe, result and container state.
    fn simulate(prober: &mut ContainerProber, results: &str) -> String {
        let mut reported = String::new();
        let mut results = results.chars();
        let mut now_ms = 0;
        'all: while let Some(at_ms) = prober.wake_ms() {
            now_ms = at_ms.max(now_ms);
            for (number, probe) in prober.take_due(now_ms) {
                let Some(response) = results.next() else {
                    break 'all;
                };
                let result = if response == '+' {
                    Ok(())
                } else {
                    Err("no".to_owned())
                };
                let failed = prober.on_result(number, result, now_ms);
                let name = format!("{:?}", probe.kind);
                let is = match (failed, prober.results().is_started, prober.ready()) {
                    (Some(failed), ..) => failed.reason,
                    (None, false, _) => "starting".to_owned(),
                    (None, true, None) => "started".to_owned(),
                    (None, true, Some(true)) => "ready".to_owned(),
                    (None, true, Some(false)) => "not ready".to_owned(),
                };
                writeln!(reported, "{} {name} {response} {is}", now_ms / 1_000).unwrap();
            }
        }
        reported
    }

    #[test]
    fn the_startup_probe_holds_back_the_others() {
        let probes = json!({
            "startupProbe": {"periodSeconds": 2}, "readinessProbe": {"periodSeconds": 5},
            "livenessProbe": {"initialDelaySeconds": 6},
        });
        let mut prober = ContainerProber::new(all(&probes), 0);
        let expected = "\
0 Startup - starting
2 Startup - starting
4 Startup + not ready
4 Readiness + ready
9 Readiness + ready
14 Readiness + ready
16 Liveness + ready
";
        assert_eq!(simulate(&mut prober, "--+++++"), expected);
        assert_eq!(prober.reason(), None);
    }

    #[test]
    fn a_process_that_does_not_start_in_time_is_stopped() {
        let probes = json!({"startupProbe": {"failureThreshold": 2}, "livenessProbe": {}});
        let mut prober = ContainerProber::new(all(&probes), 0);
        let expected = "0 Startup - starting
10 Startup - starting
20 Startup - its startup probe failed 2 times: no
";
        assert_eq!(simulate(&mut prober, "----"), expected);
        assert_eq!(prober.wake_ms(), None, "no more probes run");
    }

    #[test]
    fn liveness_starts_a_period_after_a_kubelet_would_notice_the_start() {
        let probes = json!({"startupProbe": {"periodSeconds": 30}, "livenessProbe": {}});
        for (results, second) in [("+", 40), ("-+", 40), ("--+", 70)] {
            let mut prober = ContainerProber::new(all(&probes), 0);
            let reported = simulate(&mut prober, &format!("{results}+"));
            let last = format!("{second} Liveness + started\n");
            assert!(reported.ends_with(&last), "{reported}");
        }
    }

    #[test]
    fn an_agent_restart_does_not_shorten_the_initial_delay() {
        let probes = json!({"livenessProbe": {"initialDelaySeconds": 300}});
        let mut prober = ContainerProber::new(all(&probes), 0);
        prober.resume(prober.results(), 5_000, 0);
        assert_eq!(prober.wake_ms(), Some(310_000));
    }

    #[test]
    fn thresholds_count_consecutive_results() {
        let ready = json!({"readinessProbe": {"successThreshold": 2, "failureThreshold": 2}});
        let mut prober = ContainerProber::new(all(&ready), 0);
        let expected = "\
0 Readiness + not ready
10 Readiness - not ready
20 Readiness + not ready
30 Readiness + ready
40 Readiness - ready
50 Readiness + ready
60 Readiness - ready
70 Readiness - not ready
";
        assert_eq!(simulate(&mut prober, "+-++-+--"), expected);
        assert_eq!(prober.reason(), Some("no"));
        let live = json!({"livenessProbe": {"terminationGracePeriodSeconds": 7}});
        let mut prober = ContainerProber::new(all(&live), 0);
        let reported = simulate(&mut prober, "--+---");
        assert!(reported.ends_with("60 Liveness - its liveness probe failed 3 times: no\n"));
        assert_eq!(reported.lines().count(), 6);
    }

    #[test]
    fn resumed_probing_keeps_results_and_counts_no_failures() {
        let probes = json!({"startupProbe": {}, "readinessProbe": {}, "livenessProbe": {}});
        let known = ProbeResults {
            is_started: true,
            is_ready: true,
        };
        let mut prober = ContainerProber::new(all(&probes), 0);
        prober.resume(known, 100_000, 13_000);
        assert_eq!(
            (prober.ready(), prober.wake_ms()),
            (Some(true), Some(103_000))
        );
        let expected = "103 Readiness - ready
103 Liveness - ready
113 Readiness - ready
113 Liveness - ready
123 Readiness - not ready
123 Liveness - its liveness probe failed 3 times: no
";
        assert_eq!(simulate(&mut prober, "------"), expected);
    }

    #[test]
    fn the_not_ready_reason_changes_at_most_once_a_minute() {
        let mut prober = ContainerProber::new(all(&json!({"readinessProbe": {}})), 0);
        let mut reported = Vec::new();
        for turn in 0..13 {
            let now_ms = turn * 10_000;
            let number = prober.take_due(now_ms)[0].0;
            prober.on_result(number, Err(turn.to_string()), now_ms);
            reported.push(prober.reason().unwrap().to_owned());
        }
        reported.dedup();
        assert_eq!(reported, ["0", "6", "12"]);
    }
}
