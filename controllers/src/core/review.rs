//! Responds to a server that is about to commit accepts.

use stoa_manifests::accept::{
    AcceptRefusal, LaunchRefusal, LaunchReview, LaunchVerdict, OfferLaunch, RefusalCause,
    unsuitable,
};

use super::ControllerCore;
use crate::allocator::{CheckedLaunch, LaunchChecker, LaunchObstacle};
use crate::explain::describe_obstacle;
use crate::model::{CachedAgent, ObjectKey, reserved_parts};
use crate::placement::PlacementObstacle;
use crate::time::UnixMillis;

impl ControllerCore {
    /// Checks the placement of the tasks that a request would launch. A step must follow.
    pub fn review_launch(&mut self, review: LaunchReview, now: UnixMillis) -> LaunchVerdict {
        self.allocator.set_time(now);
        let dry_run = review.dry_run;
        let mut launches = match self.parse_review(review, now) {
            Ok(launches) => launches,
            Err(verdict) => return verdict,
        };
        let mut checker = LaunchChecker::new(&mut self.allocator, &self.cache, &self.queue);
        let refused = match checker.check_launches(&mut launches, dry_run) {
            Ok(terms) => {
                for (task, _) in launches.iter().flat_map(|launch| &launch.tasks) {
                    self.dequeue_if_assumed(&task.key);
                }
                if !dry_run {
                    for launch in &launches {
                        let outdated = launch.offers_losing_ports(self.allocator.offers());
                        let writes = self.allocator.rescind_all(outdated);
                        self.push(writes);
                    }
                }
                return LaunchVerdict::Allowed {
                    epoch: self.epoch,
                    terms,
                };
            }
            Err(refused) => refused,
        };

        let refusals = refused.into_iter().map(|((at, n), obstacle)| {
            let CheckedLaunch { agent, tasks, .. } = &launches[at];
            let (task, _) = &tasks[n];
            if !dry_run && let LaunchObstacle::Placement(obstacle) = &obstacle {
                self.allocator.record_refusal(task, obstacle);
            }
            let subject = format!("task {}", task.key.name);
            let refusal = self.describe_refusal(agent, &task.key.namespace, &subject, &obstacle);
            LaunchRefusal::of_task(at, n, refusal)
        });
        LaunchVerdict::Refused(refusals.collect())
    }

    /// A task that is being launched waits for nothing.
    pub(super) fn dequeue_if_assumed(&mut self, key: &ObjectKey) {
        if let Some(task) = self.cache.tasks.get(key)
            && task.is_pending()
            && self.allocator.is_assumed(task)
        {
            self.queue.claim(task);
            self.allocator.demands_mut().invalidate(&task.framework);
        }
    }

    fn parse_review(
        &mut self,
        review: LaunchReview,
        now: UnixMillis,
    ) -> Result<Vec<CheckedLaunch>, LaunchVerdict> {
        // Before the first step, every offer is one of an earlier leader, and is refused at once.
        if self.synced && !self.cache.is_complete() {
            return Err(LaunchVerdict::Unavailable);
        }
        let mut all = Vec::new();
        for (at, launch) in review.launches.into_iter().enumerate() {
            let mut checked = self.start_launch(at, &launch)?;
            for reviewed in launch.tasks {
                let task = self.cache.parse_reviewed(
                    reviewed.task,
                    &review.claims,
                    &launch.new_volumes,
                    now,
                );
                let known = self.cache.tasks.get(&task.key);

                // The server has seen a later attempt than the cache. Give no verdict until the
                // watch has caught up.
                if known.is_some_and(|cached| {
                    cached.meta.uid == task.meta.uid && cached.attempt < task.attempt
                }) {
                    return Err(LaunchVerdict::Unavailable);
                }
                let ports = reviewed.ports.and_then(|text| text.parse().ok());
                if !reviewed.reserved.is_empty() {
                    let claimed = reserved_parts(reviewed.reserved.iter());
                    checked.claimed.insert(checked.tasks.len(), claimed);
                }
                checked.tasks.push((task, ports.unwrap_or_default()));
            }
            all.push(checked);
        }
        Ok(all)
    }

    fn start_launch(
        &self,
        at: usize,
        launch: &OfferLaunch,
    ) -> Result<CheckedLaunch, LaunchVerdict> {
        let keys = launch
            .offers
            .iter()
            .map(|name| ObjectKey::new(&launch.namespace, name));
        let resources = launch.resources.exact().unwrap_or_default();
        let ended = match CheckedLaunch::start(
            self.allocator.offers(),
            &self.cache,
            keys.collect(),
            resources,
        ) {
            // The cache is behind the server's version of the agent, so a verdict could be wrong.
            Ok(checked) if checked.agent.meta.version < launch.agent_version => {
                return Err(LaunchVerdict::Unavailable);
            }
            Ok(checked) => return Ok(checked),
            Err(ended) => ended,
        };
        let field = ended.checked_sub(1).map(|n| format!("offers[{n}]"));
        let refusal = RefusalCause::OfferEnded.because("the offer is being withdrawn");
        Err(LaunchVerdict::Refused(vec![LaunchRefusal {
            launch: at,
            refusal: refusal.at(field.unwrap_or_default()),
        }]))
    }

    /// `subject` is how the message calls the task.
    pub(super) fn describe_refusal(
        &self,
        agent: &CachedAgent,
        namespace: &str,
        subject: &str,
        obstacle: &LaunchObstacle,
    ) -> AcceptRefusal {
        match obstacle {
            LaunchObstacle::NotPending => RefusalCause::TaskNotPending
                .because(format!("{subject} is being launched by another request")),
            LaunchObstacle::TooManyWaiting(max) => {
                RefusalCause::MaxRunningReached.because(format!(
                    "{subject} cannot start now, and {max} launches of the namespace wait already"
                ))
            }
            LaunchObstacle::TooManyBound(quota) => {
                RefusalCause::MaxRunningReached.because(format!(
                    "{subject} cannot start now: as many tasks run as `pods` of ResourceQuota {quota} allows"
                ))
            }
            LaunchObstacle::Shortfall(all) => AcceptRefusal::shortfall(all),
            LaunchObstacle::Placement(PlacementObstacle::Infeasible(unmet)) => {
                unsuitable(&agent.name, unmet)
            }
            LaunchObstacle::Placement(obstacle) => {
                let (_, phrase) =
                    describe_obstacle(&self.cache, &self.allocator, namespace, obstacle, agent);
                let (cause, field) = obstacle.refusal_cause_and_field();
                let text = format!("{subject} cannot start on agent {}: {phrase}", agent.name);
                cause.because(text).at(field)
            }
        }
    }
}
