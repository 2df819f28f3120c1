//! The problems of an object of any kind: its conditions, its phase and its deletion.

use jiff::Timestamp;
use k8s_openapi::api::autoscaling::v2::HorizontalPodAutoscaler;
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use stoa_health::{Health, HealthLevel, UnmetDependency, conditions};
use stoa_manifests::codec;
use stoa_manifests::condition::Condition;
use stoa_manifests::kinds::agent::{
    AUTHENTICATION_FAILED, SOME_STARTS_FAILING, STARTS_FAILING, is_about_limits,
};
use stoa_manifests::kinds::agent_group::HOST_FINALIZER;
use stoa_manifests::kinds::{API_VERSION, Agent, AgentPhase, Framework, Reservation};
use stoa_manifests::restore::ClaimRecord;
use stoa_manifests::storage::import::SUPERSEDED_UID;
use stoa_manifests::storage::{VOLUME_NAMESPACE, awaits_import};

use super::kinds::ScannedKind;
use super::{ProblemExample, ProblemGroups, quotas};
use crate::explain::webhook::{self, WebhookConfigurationOutline};
use crate::explain::workload::condition_line;
use crate::explain::{agent, framework, reservation};
use crate::finding::{Finding, ObjectName, finding, phrase};
use crate::outline::{ObjectOutline, nested_conditions};

/// An object's health, and the lines that explain it.
type ExplainedHealth = (Health, Vec<Finding>);

impl ProblemGroups {
    /// Adds the problems of the object with this JSON text.
    pub(crate) fn add_object(&mut self, kind: &ScannedKind, json: &str) {
        // A custom resource may give a field another type than we expect, as in `conditions: 3`. If
        // decoding the text fails, retry from a JSON `Value`, where the decoder can skip that
        // field.
        let object = codec::from_str::<ObjectOutline>(json).unwrap_or_else(|_error| {
            ObjectOutline::read(&codec::from_str(json).unwrap_or_default())
        });
        let name = &object.metadata.name;
        let namespace = &object.metadata.namespace;

        // A Pod and its Task have the same name, and count as one problem. Skip this one if either
        // has been seen, here or as a problem in `add_pod` or `add_task`.
        let is_run = matches!(&*object.qualified_kind(), "Pod" | "Task");
        if is_run && !self.unhealthy.insert((namespace.clone(), name.clone())) {
            return;
        }

        let subject = kind.label(name);
        self.set_aside(&object, json, &subject);

        let mut found = explained_problems(&object, json, &subject, self.now);
        let lifecycle = stuck_deletion(&object, self.now).or_else(|| {
            // A condition says more than a phase such as `Pending`, so it replaces that. A phase at
            // the level `Failing`, such as `Lost`, is too serious to omit, and is listed as well.
            stuck_phase(&object, json, self.now)
                .filter(|health| found.is_empty() || health.level == HealthLevel::Failing)
        });
        found.extend(lifecycle.map(|health| (health, Vec::new())));

        if found.is_empty() && is_old_pending_claim(&object, self.now) {
            self.pending_claims.extend(codec::from_str(json).ok());
        }
        for (health, findings) in found {
            // Objects of these kinds are many, and usually fail for one cause.
            let is_shared = health.reason == "Terminating"
                || object.is_custom()
                || matches!(object.type_().1, "Agent" | "Volume");
            // Agents are refused, or fail to start runs, for different causes, and each needs its own remedy.
            let cause = if let Some(refusal) = refusal(&object, self.now) {
                refusal.reason.unwrap_or_default()
            } else if [STARTS_FAILING, SOME_STARTS_FAILING].contains(&&*health.reason) {
                subject.to_string()
            } else if is_shared {
                kind.plural.clone()
            } else {
                subject.to_string()
            };
            let key = (namespace.clone(), format!("{} {cause}", health.reason));
            let example = if findings.is_empty() {
                ProblemExample::Object(kind.object_path(namespace, name))
            } else {
                ProblemExample::Findings(findings)
            };
            self.add(key, subject.clone(), health, example);
        }
    }

    /// Keeps what later checks need, because they depend on other objects too.
    fn set_aside(&mut self, object: &ObjectOutline, json: &str, subject: &ObjectName) {
        match object.type_() {
            type_ if webhook::is_configuration(type_) => {
                let configuration: WebhookConfigurationOutline =
                    codec::from_str(json).unwrap_or_default();
                let required = configuration
                    .webhooks
                    .into_iter()
                    .filter(webhook::is_required);
                self.required_webhooks
                    .extend(required.map(|webhook| (subject.clone(), webhook)));
            }
            (API_VERSION, "Agent") => {
                if object.spec.unschedulable == Some(true) {
                    self.cordoned.insert(object.metadata.name.clone());
                }
                self.refused_agents += usize::from(refusal(object, self.now).is_some());
            }
            ("policy/v1", "PodDisruptionBudget") if has_long_been_exhausted(object, self.now) => {
                self.exhausted_budgets
                    .extend(codec::from_str::<PodDisruptionBudget>(json).ok());
            }
            (version, "Gateway") if version.starts_with("gateway.networking.k8s.io/") => {
                let gateway = codec::from_str(json).unwrap_or_default();
                self.secret_users
                    .add_gateway(gateway, &object.metadata.namespace, subject);
            }
            _ => {}
        }
    }
}

/// Returns the problem that the kind's own rule finds, or else those of the conditions. For a
/// problem without findings, the list shows what `why` says about the object.
fn explained_problems(
    object: &ObjectOutline,
    json: &str,
    subject: &ObjectName,
    now: Timestamp,
) -> Vec<ExplainedHealth> {
    let kind = object.qualified_kind();
    let all = object.conditions();
    let mut reported = conditions::problems(&kind, &all, now).map(|(condition, health)| {
        (
            health,
            vec![finding!(
                Condition,
                "{subject} {condition}",
                subject,
                condition = condition_line(condition)
            )],
        )
    });
    let of_kind = match &*kind {
        _ if object.metadata.annotations.stopped_for_restore.is_some() => {
            return Vec::from_iter(stopped_for_restore(object, subject));
        }
        _ if object.is_suspended() => return Vec::new(),
        // Their health is judged with that of their Pods.
        "Pod" | "Task" | "Deployment" => return Vec::new(),
        "Volume" if is_of_claim(object) => return Vec::new(),
        "Agent" => unreachable_agent(json, subject, refusal(object, now)),
        "Framework" => tasks_without_pool(json, subject)
            .or_else(|| framework_at_limit(&all, subject, now))
            .or_else(|| lost_scheduler(json)),
        "HorizontalPodAutoscaler" => reported
            .next()
            .map(|_| (Health::problem("CannotScale"), Vec::new()))
            .or_else(|| autoscaler_at_maximum(json, now)),
        "Reservation" => unmet_reservation(json),
        "ResourceQuota" => codec::from_str(json)
            .ok()
            .and_then(|quota| quotas::nearly_full(&quota)),
        "TaskGroup" => unmet_dependency(json, subject),
        _ => None,
    };
    match of_kind.filter(|(health, _)| health.is_problem()) {
        Some(problem) => vec![problem],
        None => reported
            .chain(nested_problems(object, json, subject, now))
            .chain(missing_controllers(object, json, subject))
            .collect(),
    }
}

/// A host without cgroup controllers runs its tasks without limits, so one of them can harm the others.
fn missing_controllers(
    object: &ObjectOutline,
    json: &str,
    subject: &ObjectName,
) -> Option<ExplainedHealth> {
    if object.type_() != (API_VERSION, "Agent") {
        return None;
    }
    let mut notes = codec::from_str::<Agent>(json).ok()?.status?.not_enforced;
    // An ordinary user's agent may not use the controllers that its host has, and says so when it starts.
    notes.retain(|note| is_about_limits(note) && !note.contains("Permission denied"));
    if notes.is_empty() {
        return None;
    }
    let line = finding!(
        NotEnforced,
        "{subject} cannot use the cgroup controllers: {notes}; run `stoa doctor` on its host",
        subject,
        notes = notes.join("; ")
    );
    Some((Health::problem("LimitsNotEnforced"), vec![line]))
}

/// Its target needs more replicas than it may have, unless that number is fixed on purpose.
fn autoscaler_at_maximum(json: &str, now: Timestamp) -> Option<ExplainedHealth> {
    let HorizontalPodAutoscaler { spec, status, .. } = codec::from_str(json).ok()?;
    if spec.min_replicas.unwrap_or(1) == spec.max_replicas {
        return None;
    }
    let mut conditions = status?.conditions?.into_iter();
    let limited = conditions.find(|condition| {
        condition.status == "True" && condition.reason.as_deref() == Some("TooManyReplicas")
    })?;
    let since = limited.last_transition_time.map(|time| time.0);
    Some((Health::stuck("TooManyReplicas", since, now), Vec::new()))
}

/// The restore may have been interrupted, and nothing else would start the workload again.
fn stopped_for_restore(object: &ObjectOutline, subject: &ObjectName) -> Option<ExplainedHealth> {
    // It has the annotations of its Deployment.
    if object.type_().1 == "ReplicaSet" {
        return None;
    }
    let line = finding!(
        Suspended,
        "`stoa backup restore --overwrite` has stopped {subject}; if that command no longer runs, \
         repeat it",
        subject
    );
    Some((Health::problem("StoppedForRestore"), vec![line]))
}

/// Returns the problems of conditions such as those under `status.parents`, one for each reason.
fn nested_problems(
    object: &ObjectOutline,
    json: &str,
    subject: &ObjectName,
    now: Timestamp,
) -> Vec<ExplainedHealth> {
    let mut found: Vec<ExplainedHealth> = Vec::new();
    // Few objects have any, and decoding the whole of each would slow the scan down.
    let top_level = usize::from(!object.status.conditions.is_empty());
    if json.matches(r#""conditions":["#).count() <= top_level {
        return found;
    }
    let kind = object.qualified_kind();
    for (place, nested) in nested_conditions(&codec::from_str(json).unwrap_or_default()) {
        for (condition, health) in conditions::problems(&kind, &nested, now) {
            let condition = condition_line(condition);
            let line = finding!(
                Condition,
                "{subject} {condition} (in {place})",
                subject,
                condition,
                place
            );
            match found
                .iter_mut()
                .find(|(known, _)| known.reason == health.reason)
            {
                Some((_, lines)) => lines.push(line),
                None => found.push((health, vec![line])),
            }
        }
    }
    found
}

/// Every drain waits for a budget while an evicted Pod is replaced, so only a longer wait counts.
fn has_long_been_exhausted(budget: &ObjectOutline, now: Timestamp) -> bool {
    budget.conditions().iter().any(|condition| {
        let since = condition.last_transition_time.as_ref().map(|time| time.0);
        condition.kind == "DisruptionAllowed"
            && condition.status == "False"
            && Health::stuck("", since, now).is_problem()
    })
}

/// Returns an agent's condition that says why it is refused.
fn refusal(agent: &ObjectOutline, now: Timestamp) -> Option<Condition> {
    agent.conditions().into_iter().find(|condition| {
        let since = condition.last_transition_time.as_ref();
        // A server whose clock was ahead has refused it, and will admit it now.
        let is_outdated = since.is_some_and(|since| stoa_health::is_from_the_future(since.0, now));
        condition.kind == AUTHENTICATION_FAILED && condition.status == "True" && !is_outdated
    })
}

fn unreachable_agent(
    json: &str,
    subject: &ObjectName,
    refusal: Option<Condition>,
) -> Option<ExplainedHealth> {
    let Agent {
        metadata, status, ..
    } = codec::from_str(json).ok()?;
    let status = status?;
    let since = status.since.map(|at| phrase!(" since {at}", at = at.0));
    let first = finding!(
        AgentUnreachable,
        "{subject} is Unreachable{since}",
        subject,
        since
    );
    if status.phase != AgentPhase::Unreachable {
        return None;
    }
    if let Some(refusal) = refusal {
        let cause = refusal.message.as_deref().unwrap_or_default();
        let line = finding!(
            Condition,
            "{subject} runs, but is not admitted: {root_cause}",
            subject,
            root_cause = cause
        );
        return Some((Health::problem(AUTHENTICATION_FAILED), vec![line, first]));
    }
    let reported = conditions::agent_problems(&status.conditions);
    let reported = reported
        .filter(|condition| condition.kind != AUTHENTICATION_FAILED)
        .map(condition_line);
    let advice = agent::unreachable_advice(&metadata.name.unwrap_or_default());
    let findings = [first]
        .into_iter()
        .chain(reported)
        .chain([advice])
        .collect();
    Some((Health::problem("Unreachable"), findings))
}

/// A framework may be created before its pool, so `NoPool` is normal at first. With running tasks it
/// means that the pool was deleted, and their resources are in no pool's share.
fn tasks_without_pool(json: &str, subject: &ObjectName) -> Option<ExplainedHealth> {
    let reason = "NoPool";
    let status = codec::from_str::<Framework>(json).ok()?.status?;
    if status.running == 0 {
        return None;
    }
    let mut conditions = status.conditions.iter();
    let missing = conditions.find(|condition| condition.reason.as_deref() == Some(reason))?;
    let line = finding!(
        ObjectMissing,
        "{cause}, but {subject} names it, and has {running} running",
        cause = missing.message.as_deref().unwrap_or_default(),
        subject,
        running = status.running
    );
    let advice = finding!(
        Advice,
        "create the pool again: until then, no task starts in it, and those that run count towards \
         no pool's share"
    );
    Some((Health::problem(reason), vec![line, advice]))
}

/// A Mesos framework has no pending tasks that would show its wait, unless it has launched too many.
fn framework_at_limit(
    conditions: &[Condition],
    subject: &ObjectName,
    now: Timestamp,
) -> Option<ExplainedHealth> {
    let reason = "LimitReached";
    let mut conditions = conditions.iter();
    let offered = conditions.find(|condition| condition.reason.as_deref() == Some(reason))?;
    let since = offered.last_transition_time.as_ref().map(|time| time.0);
    let line = finding!(
        State,
        "{subject} gets no offers: {cause}",
        subject,
        cause = offered.message.as_deref().unwrap_or_default()
    );
    Some((Health::stuck(reason, since, now), vec![line]))
}

fn lost_scheduler(json: &str) -> Option<ExplainedHealth> {
    let framework: Framework = codec::from_str(json).ok()?;
    let health = stoa_health::of_framework(framework.status.as_ref()?);
    Some((
        health,
        framework::lost_scheduler(&framework).unwrap_or_default(),
    ))
}

fn unmet_reservation(json: &str) -> Option<ExplainedHealth> {
    let reservation: Reservation = codec::from_str(json).ok()?;
    let health = stoa_health::of_reservation(reservation.status.as_ref()?);
    Some((health, reservation::describe(&reservation)))
}

fn unmet_dependency(json: &str, subject: &ObjectName) -> Option<ExplainedHealth> {
    let all = UnmetDependency::of_group(&codec::from_str(json).ok()?);
    let unmet = all.first()?;
    Some((
        unmet.health(),
        vec![finding!(
            UnmetDependency,
            "{subject} {unmet}",
            subject,
            unmet
        )],
    ))
}

fn stuck_deletion(object: &ObjectOutline, now: Timestamp) -> Option<Health> {
    let since = object.metadata.deletion_timestamp.as_ref()?.parse().ok();
    // Hosts stop once their work has ended. Their AgentGroup reports if they cannot.
    let waits_by_design = object.metadata.finalizers == [HOST_FINALIZER];
    Some(Health::stuck("Terminating", since, now))
        .filter(|health| health.is_problem() && !waits_by_design)
}

fn stuck_phase(object: &ObjectOutline, json: &str, now: Timestamp) -> Option<Health> {
    let stuck = |reason| Health::stuck(reason, object.created(), now);
    let has_host = object.metadata.finalizers.contains(&HOST_FINALIZER.into());
    let health = match (&*object.qualified_kind(), object.status.phase.as_deref()) {
        _ if object.is_suspended() || object.metadata.deletion_timestamp.is_some() => return None,
        // Its claim has another volume, and its host is not expected to return.
        ("Volume", Some("Lost")) if is_superseded(json) => return None,
        ("Volume", Some("Lost")) if is_of_claim(object) => return None,
        (_, Some(phase @ "Lost")) | ("PersistentVolume", Some(phase @ "Failed")) => {
            Health::problem(phase)
        }
        ("PersistentVolumeClaim", _) if awaits_import(&codec::from_str(json).ok()?) => {
            stuck("AwaitsImport")
        }
        // These may be pending by design, and are judged elsewhere: a group by its dependencies and
        // its tasks, and a claim by `add_pending_claims`, which reads its StorageClass.
        ("TaskGroup" | "PersistentVolumeClaim", _) => return None,
        (_, Some("Pending")) => stuck("Pending"),
        // An AgentGroup has a timeout of its own for hosts that start.
        ("Agent", None | Some("Registering")) if !has_host => stuck("Registering"),
        ("Service", _) if lacks_address(&codec::from_str(json).ok()?) => stuck("Pending"),
        _ => return None,
    };
    Some(health).filter(Health::is_problem)
}

fn is_superseded(volume: &str) -> bool {
    let claim = codec::from_str(volume)
        .ok()
        .and_then(|volume| ClaimRecord::of(&volume));
    claim.is_some_and(|claim| claim.uid == SUPERSEDED_UID)
}

/// Whether the Volume backs a PersistentVolumeClaim. The claim reports the faults of its current
/// Volume, so listing both would show them twice.
fn is_of_claim(volume: &ObjectOutline) -> bool {
    volume.metadata.namespace == VOLUME_NAMESPACE && volume.metadata.name.starts_with("pvc-")
}

fn lacks_address(service: &Service) -> bool {
    let status = service.status.as_ref();
    let addresses = status.and_then(|status| status.load_balancer.as_ref()?.ingress.as_ref());
    service.spec.as_ref().and_then(|spec| spec.type_.as_deref()) == Some("LoadBalancer")
        && addresses.is_none_or(Vec::is_empty)
}

fn is_old_pending_claim(object: &ObjectOutline, now: Timestamp) -> bool {
    object.type_() == ("v1", "PersistentVolumeClaim")
        && object.status.phase.as_deref() == Some("Pending")
        && object.metadata.deletion_timestamp.is_none()
        && Health::stuck("Pending", object.created(), now).is_problem()
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;
    use crate::workload::fixtures::{read, rows};

    /// Each row has a type, metadata, other fields, and the problems two minutes after the creation.
    fn check(table: &str) {
        for [type_, metadata, rest, expected] in rows(table) {
            let (version, kind) = type_.split_once(' ').unwrap();
            let yaml = format!(
                "{{apiVersion: {version}, kind: {kind}, metadata: {{name: x, creationTimestamp: OLD, {metadata}}}, {rest}}}"
            );
            let yaml = yaml.replace("OLD", "'2030-01-01T00:00:00Z'");
            let object: Value = read(&yaml.replace("NEW", "'2030-01-01T00:01:30Z'"));
            let now = "2030-01-01T00:02:00Z".parse().unwrap();
            let mut groups = ProblemGroups::new(Vec::new(), None, now);
            groups.add_object(&ScannedKind::default(), &object.to_string());
            let found = groups.into_sorted().into_iter();
            let found = Vec::from_iter(found.map(|group| group.health.to_string()));
            assert_eq!(found.join(" "), expected, "{yaml}");
        }
    }

    #[test]
    fn every_condition_that_is_a_problem_is_listed() {
        check("
            stoa.dev/v1 Agent | | spec: {}, status: {phase: Ready, conditions: [{type: PIDPressure, status: 'True'}, {type: NetworkDegraded, status: 'True'}]} | Failing:NetworkDegraded Degraded:PIDPressure
            stoa.dev/v1 Agent | | spec: {}, status: {phase: Unreachable, conditions: [{type: PIDPressure, status: 'True'}]} | Failing:Unreachable
            stoa.dev/v1 Agent | | spec: {}, status: {phase: Ready, conditions: [{type: KernelDeadlock, status: 'True'}, {type: KernelReady, status: 'True'}]} | Degraded:KernelDeadlock
            stoa.dev/v1 Agent | | spec: {}, status: {phase: Ready, conditions: [{type: Drained, status: 'False'}, {type: DiskPressure, status: 'False'}]} |
            stoa.dev/v1 Framework | | spec: {pool: p}, status: {conditions: [{type: Ready, status: 'False', reason: Ended}]} |
            stoa.dev/v1 Framework | | spec: {pool: p}, status: {conditions: [{type: Ready, status: 'False', reason: NoPool, lastTransitionTime: NEW}]} |
            stoa.dev/v1 Framework | | spec: {pool: p}, status: {running: 1, conditions: [{type: Ready, status: 'False', reason: NoPool, lastTransitionTime: NEW}]} | Degraded:NoPool
            example.com/v1 Agent | | status: {conditions: [{type: Synced, status: 'True'}]} |
            example.com/v1 Backup | | status: {conditions: [{type: Ready, status: 'False'}]} | Degraded:NotReady
            example.com/v1 Backup | | status: {conditions: [{type: Ready, status: 'False', lastTransitionTime: NEW}]} |
            example.com/v1 Backup | | spec: {suspend: true}, status: {conditions: [{type: Ready, status: 'False'}]} |
            v1 PersistentVolumeClaim | | status: {conditions: [{type: FileSystemFailed, status: 'True'}]} | Failing:FileSystemFailed
            autoscaling/v2 HorizontalPodAutoscaler | | status: {conditions: [{type: ScalingActive, status: 'False'}]} | Degraded:CannotScale
            autoscaling/v2 HorizontalPodAutoscaler | | status: {conditions: [{type: ScalingActive, status: 'False', reason: ScalingDisabled}]} |");
    }

    #[test]
    fn what_waits_too_long_is_listed_unless_that_is_intended() {
        check("
            v1 Namespace | deletionTimestamp: OLD | | Degraded:Terminating
            v1 Pod | deletionTimestamp: OLD | status: {phase: Succeeded, conditions: [{type: Ready, status: 'False'}]} | Degraded:Terminating
            v1 ConfigMap | deletionTimestamp: NEW | |
            v1 Service | | spec: {type: LoadBalancer} | Degraded:Pending
            v1 Service | | spec: {type: LoadBalancer}, status: {loadBalancer: {ingress: [{ip: 192.0.2.1}]}} |
            v1 PersistentVolumeClaim | | status: {phase: Lost} | Failing:Lost
            v1 PersistentVolumeClaim | annotations: {stoa.dev/awaits-import: 'true'} | status: {phase: Bound} | Degraded:AwaitsImport
            stoa.dev/v1 Volume | | status: {phase: Pending} | Degraded:Pending
            stoa.dev/v1 TaskGroup | | status: {phase: Pending} |
            stoa.dev/v1 Agent | | spec: {} | Degraded:Registering
            example.com/v1 Backup | | spec: {agent: {a: 1}}, status: {phase: Pending, conditions: 3} | Degraded:Pending");
        check(&format!(
            "stoa.dev/v1 AgentGroup | deletionTimestamp: OLD, finalizers: [{HOST_FINALIZER}] | |"
        ));
    }

    #[test]
    fn every_quota_entry_above_nine_tenths_is_listed() {
        check("
            v1 ResourceQuota | | status: {hard: {count/stored-bytes.stoa.dev: 1Mi}, used: {count/stored-bytes.stoa.dev: 930Ki}} | Degraded:StoreQuotaFull
            v1 ResourceQuota | | status: {hard: {count/stored-bytes.stoa.dev: 1Mi}, used: {count/stored-bytes.stoa.dev: 900Ki}} |
            v1 ResourceQuota | | status: {hard: {pods: '10', requests.cpu: '2'}, used: {pods: '9', requests.cpu: 1900m}} | Degraded:QuotaNearlyFull
            v1 ResourceQuota | | status: {hard: {pods: '10'}, used: {pods: '9'}} |
            v1 ResourceQuota | | status: {hard: {services.nodeports: '0'}, used: {services.nodeports: '0'}} |");
    }

    #[test]
    fn nested_conditions_count_too() {
        check("
            gateway.networking.k8s.io/v1 HTTPRoute | | status: {parents: [{conditions: [{type: Accepted, status: 'True'}, {type: ResolvedRefs, status: 'False', reason: BackendNotFound}]}]} | Degraded:BackendNotFound
            gateway.networking.k8s.io/v1 HTTPRoute | | status: {parents: [{conditions: [{type: Accepted, status: 'True'}]}]} |
            gateway.networking.k8s.io/v1 Gateway | | status: {conditions: [{type: Programmed, status: 'True'}], listeners: [{name: a, conditions: [{type: Conflicted, status: 'True'}]}]} | Degraded:Conflicted
            example.com/v1 Database | | status: {replica: {conditions: [{type: Ready, status: 'False', lastTransitionTime: OLD}]}} | Degraded:NotReady
            example.com/v1 Database | | status: {replica: {conditions: [{type: Ready, status: 'False', lastTransitionTime: NEW}]}} |
            example.com/v1 Database | | spec: {rule: {conditions: [{type: Ready, status: 'False'}]}}, status: {a: {conditions: [3]}} |");
    }

    #[test]
    fn a_refused_agent_is_listed_for_that() {
        check("
            stoa.dev/v1 Agent | | spec: {}, status: {phase: Unreachable, conditions: [{type: AuthenticationFailed, status: 'True'}]} | Failing:AuthenticationFailed
            stoa.dev/v1 Agent | | spec: {}, status: {phase: Unreachable, conditions: [{type: AuthenticationFailed, status: 'False'}]} | Failing:Unreachable
            stoa.dev/v1 Agent | | spec: {}, status: {phase: Unreachable, conditions: [{type: AuthenticationFailed, status: 'True', lastTransitionTime: '2038-01-01T00:00:00Z'}]} | Failing:Unreachable
            stoa.dev/v1 Agent | | spec: {}, status: {phase: Ready, conditions: [{type: ClockSkewed, status: 'True'}]} | Degraded:ClockSkewed");
    }
}
