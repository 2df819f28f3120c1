//! Converts a `FrameworkInfo` and its offer options to a Framework spec.

use stoa_manifests::duration::Span;
use stoa_manifests::kinds::framework::{Demand, OfferConstraints};
use stoa_manifests::kinds::{
    Constraint, ConstraintOperator, FrameworkSpec, HOSTNAME_ATTRIBUTE, OfferMinimum, Scheduler,
};
use stoa_manifests::pattern;
use stoa_mesos_types::message::{
    AttributeConstraint, AttributeConstraintGroup, FrameworkInfo, SubscribeCall,
};
use stoa_mesos_types::names;

use super::{check, demand};

/// Returns the pools of these roles, in order and without duplicates.
#[must_use]
pub(crate) fn pools(roles: &[String]) -> Vec<String> {
    let mut pools = Vec::new();
    for pool in roles.iter().filter_map(|role| names::pool(role).ok()) {
        if !pools.contains(&pool) {
            pools.push(pool);
        }
    }
    pools
}

/// The offer options that a framework sends along with its `FrameworkInfo`.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct OfferOptions {
    /// The pools of the framework's roles.
    pub pools: Vec<String>,
    /// Pools for which offers are suppressed.
    pub suppressed: Vec<String>,
    /// Constraints on the agents whose resources are offered.
    pub constraints: Vec<OfferConstraints>,
    /// The minimum sizes of offers.
    pub minimums: Vec<OfferMinimum>,
}

impl OfferOptions {
    /// Parses the roles, `suppressed_roles`, `offer_constraints` and `offer_filters` of a call.
    ///
    /// # Errors
    /// A constraint or filter is malformed or unsupported.
    pub(crate) fn from_call(body: &SubscribeCall) -> Result<Self, String> {
        let roles = &body.offer_constraints.role_constraints;
        let constraints = roles.iter().map(|(role, options)| {
            let groups = options.groups.iter();
            let groups: Vec<Vec<Constraint>> = groups.map(parse_group).collect::<Result<_, _>>()?;
            if groups.is_empty() {
                return Err(format!(
                    "'offer_constraints' for role '{role}' has no group"
                ));
            }
            let pool = names::pool(role)?;
            Ok(OfferConstraints { pool, groups })
        });
        Ok(Self {
            pools: pools(&check::roles(&body.framework_info)),
            suppressed: pools(&body.suppressed_roles),
            constraints: constraints.collect::<Result<_, String>>()?,
            minimums: demand::pool_minimums(&body.framework_info)?,
        })
    }
}

/// Parses a group of constraints that must all hold.
fn parse_group(group: &AttributeConstraintGroup) -> Result<Vec<Constraint>, String> {
    let list = group.attribute_constraints.iter();
    let list: Vec<Constraint> = list.map(parse_constraint).collect::<Result<_, _>>()?;
    if list.is_empty() {
        return Err("'offer_constraints' has a group without constraints".to_owned());
    }
    Ok(list)
}

fn parse_constraint(from: &AttributeConstraint) -> Result<Constraint, String> {
    let selector = &from.selector;
    let attribute = match selector.pseudoattribute_type.as_str() {
        "HOSTNAME" => HOSTNAME_ATTRIBUTE,
        "REGION" => "region",
        "ZONE" => "zone",
        _ => &selector.attribute_name,
    };
    if attribute.is_empty() {
        return Err("'offer_constraints' has a constraint without a selector".to_owned());
    }
    let Some((kind, operand)) = from.predicate.first_key_value() else {
        return Err("'offer_constraints' has a constraint without a predicate".to_owned());
    };
    let operator = match kind.as_str() {
        "exists" => ConstraintOperator::Exists,
        "not_exists" => ConstraintOperator::DoesNotExist,
        "text_equals" => ConstraintOperator::In,
        "text_not_equals" => ConstraintOperator::NotIn,
        "text_matches" => ConstraintOperator::Matches,
        "text_not_matches" => ConstraintOperator::DoesNotMatch,
        other => {
            return Err(format!(
                "'offer_constraints' has the unknown predicate {other}"
            ));
        }
    };
    let regex = operand["regex"].as_str();
    if let Some(Err(error)) = regex.map(pattern::check_constraint) {
        return Err(format!("'offer_constraints' has an invalid regex: {error}"));
    }
    let value = regex.or(operand["value"].as_str()).map(str::to_owned);
    Ok(Constraint {
        attribute: attribute.to_owned(),
        operator,
        values: value.into_iter().collect(),
    })
}

/// Returns the Framework spec for a `FrameworkInfo`, based on the previous spec `before` if there
/// is one. The value of `revived` must be higher for each new subscription.
#[must_use]
pub(crate) fn spec(
    info: &FrameworkInfo,
    options: &OfferOptions,
    before: Option<&FrameworkSpec>,
    revived: i64,
) -> FrameworkSpec {
    let wanted = options.pools.clone();
    // A framework's default pool is immutable. If the framework no longer has the role of that
    // pool, offers for the pool are suppressed instead.
    let default_pool = match before {
        Some(before) => before.pool.clone(),
        None => wanted
            .first()
            .cloned()
            .unwrap_or_else(|| names::DEFAULT_POOL.to_owned()),
    };
    let mut suppressed = options.suppressed.clone();
    if !wanted.contains(&default_pool) && !suppressed.contains(&default_pool) {
        suppressed.push(default_pool.clone());
    }
    let all = wanted
        .iter()
        .chain([&default_pool])
        .all(|pool| suppressed.contains(pool));
    let timeout = info.failover_timeout.clamp(0.0, 9.0e9);
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "clamped, and millisecond precision is enough"
    )]
    let timeout_ms = (timeout * 1_000.0) as u64;
    FrameworkSpec {
        pools: wanted
            .into_iter()
            .filter(|pool| *pool != default_pool)
            .collect(),
        pool: default_pool,
        scheduler: Scheduler::External,
        failover_teardown: false,
        task_ttl_after_finished: before.and_then(|before| before.task_ttl_after_finished),
        policy: None,
        failover_timeout: Some(Span::from_ms(timeout_ms)),
        offer_timeout: before.and_then(|before| before.offer_timeout),
        demand: Some(Demand {
            suppressed: all,
            suppressed_pools: if all { Vec::new() } else { suppressed },
            revived,
            constraints: options.constraints.clone(),
            pool_minimums: options.minimums.clone(),
            ..before
                .and_then(|before| before.demand.clone())
                .unwrap_or_default()
        }),
        tolerations: before.map_or_else(Vec::new, |before| before.tolerations.clone()),
        mesos: Some(info.clone().into()),
    }
}

/// Returns true if the specs differ at most in whether and how much the framework wants offers now.
pub(crate) fn is_same_registration(before: &FrameworkSpec, now: &FrameworkSpec) -> bool {
    let registration = |spec: &FrameworkSpec| {
        let mut spec = spec.clone();
        let demand = spec.demand.take().unwrap_or_default();
        (spec, demand.constraints, demand.pool_minimums)
    };
    registration(before) == registration(now)
}

/// Applies SUPPRESS or REVIVE to these roles. An empty list means all roles.
pub(crate) fn revive_or_suppress(
    spec: &mut FrameworkSpec,
    roles: &[String],
    suppress: bool,
    revived: i64,
) {
    let info = FrameworkInfo::from_spec(spec).unwrap_or_default();
    let own = pools(&check::roles(&info));
    let named = if roles.is_empty() {
        own.clone()
    } else {
        pools(roles)
    };
    let default_role_dropped = !own.contains(&spec.pool);
    let demand = spec.demand.get_or_insert_default();
    let mut suppressed = if demand.suppressed {
        own.clone()
    } else {
        std::mem::take(&mut demand.suppressed_pools)
    };
    suppressed.retain(|pool| !named.contains(pool));
    if suppress {
        suppressed.extend(named);
    } else {
        demand.revived = revived.max(demand.revived + 1);
    }
    if default_role_dropped && !suppressed.contains(&spec.pool) {
        suppressed.push(spec.pool.clone());
    }
    demand.suppressed = own.iter().all(|pool| suppressed.contains(pool));
    demand.suppressed_pools = if demand.suppressed {
        Vec::new()
    } else {
        suppressed
    };
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn options_of(body: &Value) -> Result<OfferOptions, String> {
        OfferOptions::from_call(&body.clone().into())
    }

    fn spec_of(info: &Value, before: Option<&FrameworkSpec>, revived: i64) -> FrameworkSpec {
        let options = options_of(&json!({"framework_info": info})).unwrap();
        spec(&info.clone().into(), &options, before, revived)
    }

    fn roles(names: &[&str]) -> Vec<String> {
        names.iter().map(|&name| name.to_owned()).collect()
    }

    fn multi_role_info(names: &[&str]) -> Value {
        json!({"roles": names, "capabilities": [{"type": "MULTI_ROLE"}], "failover_timeout": 1.5})
    }

    #[test]
    fn roles_become_pools() {
        let spec = spec_of(&multi_role_info(&["eng/a", "b"]), None, 1);
        assert_eq!(
            (spec.pool.as_str(), spec.pools.as_slice()),
            ("eng.a", &["b".to_owned()][..])
        );
        assert_eq!(spec.failover_timeout.unwrap().ms(), 1_500);
        assert!(!spec.demand.unwrap().suppressed);
        assert_eq!(spec_of(&json!({}), None, 1).pool, "default");
    }

    #[test]
    fn a_new_subscription_keeps_what_it_does_not_set() {
        let info = multi_role_info(&["a"]);
        let mut edited = serde_json::to_value(spec_of(&info, None, 1)).unwrap();
        edited["tolerations"] = json!([{"key": "gpu", "operator": "Exists"}]);
        edited["demand"]["minimum"] = json!({"cpus": "1"});
        edited["demand"]["tasks"] = json!({"size": {"cpus": "2"}, "count": 3});
        edited["demand"]["requested"] = json!({"size": {"cpus": "4"}, "count": 1});
        let edited: FrameworkSpec = serde_json::from_value(edited).unwrap();
        assert_eq!(spec_of(&info, Some(&edited), 1), edited);
    }

    #[test]
    fn a_framework_without_roles_is_suppressed() {
        assert!(
            spec_of(&multi_role_info(&[]), None, 1)
                .demand
                .unwrap()
                .suppressed
        );
    }

    #[test]
    fn the_default_pool_is_kept_but_suppressed_when_its_role_is_dropped() {
        let before = spec_of(&multi_role_info(&["a", "b"]), None, 1);
        let after = spec_of(&multi_role_info(&["b"]), Some(&before), 2);
        assert_eq!(
            (after.pool.as_str(), after.pools.as_slice()),
            ("a", &["b".to_owned()][..])
        );
        assert_eq!(after.demand.unwrap().suppressed_pools, ["a"]);
    }

    #[test]
    fn offer_constraints_are_alternatives() {
        let body = |predicate: Value| {
            json!({"offer_constraints": {"role_constraints": {"a/b": {"groups": [{"attribute_constraints": [
                {"selector": {"attribute_name": "rack"}, "predicate": predicate},
                {"selector": {"pseudoattribute_type": "ZONE"}, "predicate": {"exists": {}}},
            ]}]}}}})
        };
        let options = options_of(&body(json!({"text_equals": {"value": "r1"}}))).unwrap();
        assert_eq!(options.constraints[0].pool, "a.b");
        let group = &options.constraints[0].groups[0];
        assert_eq!(
            (group[0].attribute.as_str(), group[0].values[0].as_str()),
            ("rack", "r1")
        );
        assert_eq!(
            (group[1].attribute.as_str(), group[1].operator),
            ("zone", ConstraintOperator::Exists)
        );
        let refused = options_of(&body(json!({"text_matches": {"regex": "a)(b"}}))).unwrap_err();
        assert!(refused.contains("invalid regex"), "{refused}");
    }

    #[test]
    fn suppress_and_revive() {
        let mut own = spec_of(&multi_role_info(&["a", "b"]), None, 1);
        revive_or_suppress(&mut own, &roles(&["a"]), true, 0);
        assert_eq!(own.demand.clone().unwrap().suppressed_pools, ["a"]);
        revive_or_suppress(&mut own, &[], true, 0);
        assert!(own.demand.clone().unwrap().suppressed);
        revive_or_suppress(&mut own, &roles(&["b"]), false, 0);
        let demand = own.demand.clone().unwrap();
        assert_eq!(
            (demand.suppressed, demand.suppressed_pools, demand.revived),
            (false, roles(&["a"]), 2)
        );
        revive_or_suppress(&mut own, &[], false, 9);
        let demand = own.demand.unwrap();
        assert_eq!((demand.suppressed_pools.len(), demand.revived), (0, 9));
    }
}
