//! Validates a task spec, in a Task or in a TaskGroup.

mod typed;

mod process;

mod network;

mod users;

mod storage;

mod rlimits;

pub(super) use self::typed::without_empty;
use super::env::variable_name;
use super::{SemanticValidator, ValueAtPath};
use crate::resources::{GPUS, canonical};
use crate::schema::FieldError;

impl SemanticValidator {
    pub(super) fn task(&mut self, spec: &ValueAtPath<'_>) {
        let pod = spec.field("pod");
        if !pod.value.is_null() {
            let reason = "only the server sets it; create a Pod instead";
            self.errors.push(FieldError::forbidden(pod.path, reason));
        }
        self.typed_rules(spec);
        self.mesos_parent(spec);
        self.submission(spec);
        self.attach(spec);
        self.env(&spec.field("env"));
        self.uris(&spec.field("uris"));
        self.requests_and_limits(spec);
        self.container_resources(spec);
        for constraint in spec.field("constraints").items() {
            self.constraint(&constraint);
        }
        self.reservation_affinity(&spec.field("reservationAffinity"));
        self.duration(&spec.field("killPolicy").field("gracePeriod"));
        self.unreachable(&spec.field("unreachable"));
        self.time_limit(&spec.field("maxRunTime"));
        self.duration(&spec.field("ttlAfterFinished"));
        let first = spec.field("retry").field("backoff");
        let longest = spec.field("retry").field("maxBackoff");
        let backoff = self.duration(&first);
        let max = self.duration(&longest);
        if let Some(backoff) = backoff
            && let Some(max) = max
            && backoff > max
        {
            self.invalid(&longest, &format!("is less than backoff, {backoff}"));
        }
    }

    fn submission(&mut self, spec: &ValueAtPath<'_>) {
        let submission = spec.field("submission");
        let has = |field: &str| !spec.value[field].is_null();
        if has("submission") && (has("executor") || has("mesos")) {
            let reason = "may not be set together with spec.executor or spec.mesos";
            self.errors
                .push(FieldError::forbidden(submission.path.clone(), reason));
        }
        let script = submission.field("script");
        // A pilot has its command in a container, and gets the text from its Job.
        let is_own_script = !script.value.is_null() && !has("pilot");
        if is_own_script && !has("command") {
            let reason = "needs spec.command, whose first word is the script's file name";
            self.errors
                .push(FieldError::forbidden(script.path.clone(), reason));
        }
        let text = script.field("text");
        if is_own_script && text.text().is_none_or(str::is_empty) {
            self.errors
                .push(FieldError::required(text.path, "the text of the script"));
        }
        self.duration(&script.field("signal").field("before"));
        // A script that lacks a variable may delete the wrong files, so it must not run without them.
        let variables = submission.field("variables");
        if !variables.value.is_null() && variables.field("id").text().is_none_or(str::is_empty) {
            let reason = "`stoa run --dry-run` prints no variables; submit without --dry-run, or add --export=NONE";
            self.errors
                .push(FieldError::forbidden(variables.path, reason));
        }
    }

    /// Executors do not nest, and a task has only one.
    fn mesos_parent(&mut self, spec: &ValueAtPath<'_>) {
        let parent = spec.field("mesos").field("parent");
        let has_other =
            !spec.value["executor"].is_null() || !spec.value["mesos"]["executor"].is_null();
        if !parent.value.is_null() && has_other {
            let reason = "may not be set together with spec.executor or spec.mesos.executor";
            self.errors.push(FieldError::forbidden(parent.path, reason));
        }
    }

    /// A client is connected to a task's own command, which a task with these fields lacks.
    fn attach(&mut self, spec: &ValueAtPath<'_>) {
        let attach = spec.field("attach");
        self.duration(&attach.field("timeout"));
        let has_containers = spec.field("containers").items().next().is_some();
        let is_mesos = !spec.value["executor"].is_null() || !spec.value["mesos"].is_null();
        if !attach.value.is_null() && (has_containers || is_mesos) {
            let reason =
                "may not be set together with spec.containers, spec.executor or spec.mesos";
            self.errors.push(FieldError::forbidden(attach.path, reason));
        }
    }

    /// `wait` and `replaceAfter` are mutually exclusive.
    fn unreachable(&mut self, unreachable: &ValueAtPath<'_>) {
        let after = unreachable.field("replaceAfter");
        let waits = unreachable.field("wait").value.as_bool() == Some(true);
        if self.duration(&after).is_some() && waits {
            let reason = "may not be set together with wait";
            self.errors.push(FieldError::forbidden(after.path, reason));
        }
    }

    /// As in Kubernetes, a name may contain any printable character except `=`. Errors never quote
    /// values, which are often passwords.
    fn env(&mut self, env: &ValueAtPath<'_>) {
        for (name, value) in env.fields() {
            let good = !name.is_empty() && variable_name(name).is_none();
            let mut refuse = |shown: &str, reason: &str| {
                let path = value.path.clone();
                self.errors
                    .push(FieldError::invalid(path, &shown.into(), reason));
            };
            if !good {
                refuse(name, "a variable name must be printable ASCII without '='");
            }
            if value.text().is_some_and(|text| text.contains('\0')) {
                refuse("<hidden>", "must not contain a NUL character");
            }
        }
    }

    fn requests_and_limits(&mut self, spec: &ValueAtPath<'_>) {
        let limits = spec.field("limits");
        let requested = self.resources(&spec.field("resources"));
        let limit_amounts = self.resources(&limits);
        let reason = "ports cannot have a limit; request them in resources";
        self.forbid_ports(&limits, reason);
        for (_, gpus) in limits.fields().filter(|(name, _)| canonical(name) == GPUS) {
            let reason = "gpus cannot have a limit; request them in resources";
            FieldError::forbidden(gpus.path, reason).add_to(&mut self.errors);
        }
        if let Some(requested) = requested
            && let Some(limit_amounts) = limit_amounts
        {
            self.at_min(&limits, &limit_amounts, &requested, "the request");
        }
    }

    fn container_resources(&mut self, spec: &ValueAtPath<'_>) {
        let lists = ["initContainers", "containers"].map(|name| spec.field(name));
        for container in lists.iter().flat_map(ValueAtPath::items) {
            let size = container.field("resources");
            let limits = size.field("limits");
            let requested = self.resources(&size.field("requests"));
            let limit_amounts = self.resources(&limits);
            if let Some(requested) = requested
                && let Some(limit_amounts) = limit_amounts
            {
                self.at_min(&limits, &limit_amounts, &requested, "the request");
            }
        }
    }

    fn constraint(&mut self, constraint: &ValueAtPath<'_>) {
        let values = constraint.field("values");
        let any = values.items().next().is_some();
        match constraint.field("operator").text() {
            Some(operator @ ("In" | "NotIn")) if !any => {
                let reason = format!("{operator} compares with a list, e.g. values: [r1, r2]");
                self.errors.push(FieldError::required(values.path, &reason));
            }
            Some(operator @ ("Exists" | "DoesNotExist")) if any => {
                self.errors.push(FieldError::forbidden(
                    values.path,
                    &format!("{operator} takes no values"),
                ));
            }
            Some(_) | None => {}
        }
    }
}
