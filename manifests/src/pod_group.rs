//! Which Pods count towards the minimum of a gang. A PodGroup outlives the workloads that use it, and
//! the finished Pods of an earlier use must not let the next one start in part.

use std::collections::BTreeSet;

use crate::lifecycle::TaskState;

/// A Pod of a gang that is not being stopped.
#[derive(Clone, Copy, Debug)]
pub struct GangPod<'a> {
    /// The state of its task.
    pub state: TaskState,
    /// Identifies its Job or other controller.
    pub controller: Option<&'a str>,
    /// When it started to wait, in Unix microseconds.
    pub queued_us: i64,
    /// When it ended, in Unix microseconds.
    pub finished_us: Option<i64>,
}

/// Returns how many Pods run, or have succeeded during the gang's current use. That use starts with the
/// first Pod of the workloads that still have a Pod waiting or running.
#[must_use]
pub fn started_count(pods: &[GangPod<'_>]) -> usize {
    let unfinished = pods.iter().filter(|pod| !pod.state.is_terminal());
    let controllers: BTreeSet<&str> = unfinished.filter_map(|pod| pod.controller).collect();
    let is_current = |pod: &GangPod<'_>| {
        !pod.state.is_terminal() || pod.controller.is_some_and(|it| controllers.contains(it))
    };
    let current = pods.iter().filter(|pod| is_current(pod));
    let start_us = current.map(|pod| pod.queued_us).min().unwrap_or(i64::MAX);
    let started = pods.iter().filter(|pod| {
        // Several workloads may form one gang. The last would wait for ever if the others did not count.
        let overlaps = pod.finished_us.is_some_and(|it| it > start_us);
        pod.state.is_active() || pod.state == TaskState::Finished && (overlaps || is_current(pod))
    });
    started.count()
}
