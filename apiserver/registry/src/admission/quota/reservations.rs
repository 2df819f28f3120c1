//! Bounds the Reservations of a namespace by the requests that its quotas allow.
//!
//! They are not added to `status.used`, because the tasks that run in them are.

use serde_json::Value;
use stoa_manifests::kinds::{GROUP, Reservation, ReservationSpec};
use stoa_manifests::resources::{CPUS, MEM, Milli};
use stoa_objects::registry::builtin::admission::QUOTAS;
use stoa_objects::{keys, metadata, object, partial};

use super::scopes::QuotaScopes;
use super::{QuotaFields, QuotaMeasure, sum};
use crate::field::field;
use crate::staged_txn::StagedTxn;

/// Checks a Reservation that is new or holds more than before.
///
/// # Errors
/// Returns the text that follows `is forbidden: ` in the response.
pub(crate) fn check(
    staged: &StagedTxn,
    namespace: &str,
    old: Option<&Value>,
    new: &Value,
) -> Result<(), String> {
    let prefix = keys::object("", QUOTAS, Some(namespace), "");
    let quotas = staged.list(&prefix).into_iter();
    for quota in quotas.map(|item| object::decode(&item)) {
        let QuotaFields { spec, .. } = partial::read(&quota);
        if !QuotaScopes::of(&spec).0.is_empty() {
            continue;
        }
        for (entry, hard) in &spec.hard {
            let Some(measure @ QuotaMeasure::Requests(resource)) = &QuotaMeasure::parse(entry)
            else {
                continue;
            };
            let wanted = held(new, resource);
            let before = old.map_or(Milli::ZERO, |old| held(old, resource));
            let name = metadata::text(&quota, "name");
            if adds_whole_agents(old, new, resource) {
                return Err(format!(
                    "failed quota: {name}: an exclusive reservation holds whole agents, which {entry} \
                     cannot count"
                ));
            }
            if wanted <= before {
                continue;
            }
            let others = held_by_namespace(staged, namespace, resource).saturating_sub(before);
            let limit = measure.parse_amount(hard).unwrap_or_default();
            if sum([others, wanted].into_iter()) > limit {
                let [wanted, others, limit] =
                    [wanted, others, limit].map(|amount| measure.format(entry, amount));
                return Err(format!(
                    "exceeded quota: {name}, requested: {entry}={wanted}, reserved: {entry}={others}, \
                     limited: {entry}={limit}"
                ));
            }
        }
    }
    Ok(())
}

/// Returns the spec, unless the Reservation only subdivides another.
fn own_spec(reservation: &Value) -> Option<ReservationSpec> {
    let spec = field!(Reservation, spec).get(reservation);
    spec.filter(|spec| spec.from.is_none())
}

fn held(reservation: &Value, resource: &str) -> Milli {
    own_spec(reservation).map_or(Milli::ZERO, |spec| {
        let each = spec.resources.exact().unwrap_or_default().get(resource);
        Milli::new(each.get().saturating_mul(spec.count.into())).unwrap_or(Milli::MAX)
    })
}

/// Returns true if the write keeps other pools from this resource on more agents than before.
fn adds_whole_agents(old: Option<&Value>, new: &Value, resource: &str) -> bool {
    let agents = |reservation: &Value| {
        let exclusive = own_spec(reservation).filter(|spec| spec.exclusive);
        exclusive.map_or(0, |spec| spec.count)
    };
    [CPUS, MEM].contains(&resource) && agents(new) > old.map_or(0, agents)
}

fn held_by_namespace(staged: &StagedTxn, namespace: &str, resource: &str) -> Milli {
    let all = staged.keys(&keys::object(GROUP, "reservations", Some(namespace), ""));
    let all = all.iter().filter_map(|key| staged.peek::<Value>(key));
    sum(all.map(|reservation| held(&reservation, resource)))
}
