//! Converts between Mesos role quotas and pool quotas, and validates them.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};
use stoa_manifests::kinds::Quota;
use stoa_manifests::resources::{PORTS, ResourceList, Resources, canonical};
use stoa_mesos_types::message::{SetQuotaRequest, UpdateQuotaCall};
use stoa_mesos_types::{amounts, names};

use super::snapshot::OperatorSnapshot;
use super::totals::{SnapshotTotals, add};

/// The requested quota of a role.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct RoleQuotaRequest {
    /// The role as the caller wrote it.
    pub(crate) role: String,
    /// The pool that corresponds to the role.
    pub(crate) pool: String,
    /// The guarantees and limits. If both are empty, the quota is removed.
    pub(crate) quota: Quota,
}

/// Formats quota amounts as `{cpus: {value: 2}}`, including limits of 0.
pub(crate) fn scalars(list: &ResourceList) -> Value {
    let exact = list.exact().unwrap_or_default();
    let names = list.iter().map(|(name, _)| canonical(name));
    let scalars = names.filter(|name| *name != PORTS).map(|name| {
        let value = amounts::to_scalar(name, exact.get(name));
        (name.to_owned(), json!({"value": value}))
    });
    scalars.collect::<Map<_, _>>().into()
}

/// Formats quota amounts as a list of `Resource`.
pub(crate) fn resources(list: &ResourceList) -> Vec<Value> {
    amounts::to_mesos(list)
}

/// Parses `UPDATE_QUOTA`.
///
/// # Errors
/// The call is invalid.
pub(crate) fn parse_update(body: &UpdateQuotaCall) -> Result<Vec<RoleQuotaRequest>, String> {
    let read = body.quota_configs.iter().map(|config| {
        let quota = Quota {
            guarantees: parse_amounts(&config.guarantees)?,
            limits: parse_amounts(&config.limits)?,
            force: body.force,
            ..Quota::default()
        };
        validated_request(&config.role, quota)
    });
    read.collect::<Result<_, _>>()
        .map_err(|reason| format!("Invalid QuotaConfig: {reason}"))
}

/// Parses `SET_QUOTA`. The guarantee in this call also becomes the limit.
///
/// # Errors
/// The call is invalid.
pub(crate) fn parse_set(
    request: &SetQuotaRequest,
    snapshot: &OperatorSnapshot,
) -> Result<RoleQuotaRequest, String> {
    let list = amounts::from_mesos(&request.guarantee);
    let read = list.and_then(|list| {
        if list.is_empty() {
            return Err("it has no guarantee".to_owned());
        }
        if list.get(PORTS).is_some() {
            return Err(NO_PORTS.to_owned());
        }
        let quota = Quota {
            guarantees: list.clone(),
            limits: list,
            force: request.force,
            ..Quota::default()
        };
        let wanted = validated_request(&request.role, quota)?;
        if current_quota(snapshot, &wanted.pool).is_some() {
            let role = &wanted.role;
            return Err(format!(
                "Cannot set quota for role '{role}' which already has quota: use UPDATE_QUOTA"
            ));
        }
        Ok(wanted)
    });
    read.map_err(|reason| format!("Failed to validate set quota request: {reason}"))
}

const NO_PORTS: &str = "ports cannot have a quota: only scalar resources can";

/// Parses `REMOVE_QUOTA`.
///
/// # Errors
/// The call is invalid.
pub(crate) fn parse_remove(
    role: &str,
    snapshot: &OperatorSnapshot,
) -> Result<RoleQuotaRequest, String> {
    let none = validated_request(role, Quota::default());
    let read = none.and_then(|none| {
        let there = current_quota(snapshot, &none.pool).is_some();
        let role = &none.role;
        let missing = format!("Role '{role}' has no quota set");
        there.then_some(none).ok_or(missing)
    });
    read.map_err(|reason| format!("Failed to remove quota: {reason}"))
}

/// Returns a pool's current quota.
fn current_quota<'a>(snapshot: &'a OperatorSnapshot, pool: &str) -> Option<&'a Quota> {
    let pool = snapshot.pools.get(&(String::new(), pool.to_owned()))?;
    let quota = pool.spec.quota.as_ref()?;
    (!quota.guarantees.is_empty() || !quota.limits.is_empty()).then_some(quota)
}

fn validated_request(role: &str, quota: Quota) -> Result<RoleQuotaRequest, String> {
    if role == "*" {
        return Err("the default role '*' cannot have a quota".to_owned());
    }
    let exact = |list: &ResourceList| list.exact().unwrap_or_default();
    let guarantees = exact(&quota.guarantees);
    let limits = exact(&quota.limits);
    let over = guarantees
        .scalars()
        .find(|(name, amount)| quota.limits.get(name).is_some() && *amount > limits.get(name));
    if let Some((name, _)) = over {
        return Err(format!(
            "'{role}' is guaranteed more {name} than its limit allows"
        ));
    }
    Ok(RoleQuotaRequest {
        pool: names::pool(role)?,
        role: role.to_owned(),
        quota,
    })
}

/// Parses `{cpus: {value: 2}}`. An amount of 0 is kept, because a limit of 0 forbids the resource.
fn parse_amounts(map: &Value) -> Result<ResourceList, String> {
    let mut list = ResourceList::default();
    for (name, amount) in map.as_object().into_iter().flatten() {
        if name == PORTS {
            return Err(NO_PORTS.to_owned());
        }
        let one = json!([{"name": name, "type": "SCALAR", "scalar": amount}]);
        let read = amounts::from_mesos(&one)?;
        match read.get(name) {
            Some(amount) => list.insert(name, amount.clone()),
            None => list.insert(name, "0"),
        }
    }
    Ok(list)
}

/// A failed quota check that `force` can override.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum QuotaCheckFailure {
    /// A role already uses more than the new limit.
    Consumed(String),
    /// The guarantees exceed the cluster's capacity.
    Overcommitted(String),
}

/// Checks the quotas against current usage and cluster capacity.
pub(crate) fn check(
    snapshot: &OperatorSnapshot,
    wanted: &[RoleQuotaRequest],
) -> Option<QuotaCheckFailure> {
    let totals = SnapshotTotals::from_snapshot(snapshot);
    for one in wanted {
        let limits = one.quota.limits.exact().unwrap_or_default();
        let Some(sum) = totals.pools.get(one.pool.as_str()) else {
            continue;
        };
        let mut used = sum.used.scalars();
        let over = used.find(|(name, amount)| {
            one.quota.limits.get(name).is_some() && *amount > limits.get(name)
        });
        if over.is_some() {
            return Some(QuotaCheckFailure::Consumed(format!(
                "Role '{}' is already consuming '{}'; this is more than the requested limits '{limits}' \
                 (use 'force' flag to bypass this check)",
                one.role, sum.used,
            )));
        }
    }
    let capacity = capacity(snapshot);
    let guaranteed = total_guarantees(snapshot, wanted);
    (!capacity.contains(&guaranteed)).then(|| {
        QuotaCheckFailure::Overcommitted(format!(
            "total quota guarantees '{guaranteed}' exceed cluster capacity '{capacity}' \
             (use 'force' flag to bypass this check)"
        ))
    })
}

/// Returns the total allocatable resources of all agents, without ports.
pub(crate) fn capacity(snapshot: &OperatorSnapshot) -> Resources {
    let agents = snapshot.agents.values();
    agents.fold(Resources::default(), |mut sum, agent| {
        add(
            &mut sum,
            &super::message::allocatable(agent).without_ports(),
        );
        sum
    })
}

/// Returns the sum of all pools' guarantees after the `wanted` quotas are applied. A pool's
/// guarantees include those of its descendants, so these are not counted twice.
fn total_guarantees(snapshot: &OperatorSnapshot, wanted: &[RoleQuotaRequest]) -> Resources {
    let mut all: BTreeMap<&str, &ResourceList> = BTreeMap::new();
    for ((_, name), pool) in snapshot.pools.iter() {
        if let Some(quota) = &pool.spec.quota {
            all.insert(name, &quota.guarantees);
        }
    }
    for one in wanted {
        all.insert(&one.pool, &one.quota.guarantees);
    }
    all.retain(|_, list| !list.is_empty());
    let is_below = |name: &str, other: &str| {
        let rest = name.strip_prefix(other);
        rest.is_some_and(|rest| rest.starts_with('.'))
    };
    let top = all
        .iter()
        .filter(|(name, _)| !all.keys().any(|other| is_below(name, other)));
    top.fold(Resources::default(), |mut sum, (_, list)| {
        add(&mut sum, &list.exact().unwrap_or_default());
        sum
    })
}
