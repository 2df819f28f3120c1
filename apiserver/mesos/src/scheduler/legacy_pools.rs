//! `LegacyPools`: keeps roles in the pools that earlier versions gave them.
//!
//! Those versions wrote a role in lower case and with dashes, so `Team_A` and `team-a` shared the
//! pool `team-a`. Quotas, reservations and permissions refer to such a pool by name. It therefore
//! keeps all the spellings that it had.

use std::collections::BTreeSet;
use std::sync::Arc;

use mesos::names;
use serde_json::Value;

/// The pools that existed when the cluster was upgraded from such a version. Empty in other clusters.
#[derive(Clone, Debug, Default)]
pub struct LegacyPools(Arc<BTreeSet<String>>);

impl FromIterator<String> for LegacyPools {
    fn from_iter<I: IntoIterator<Item = String>>(pools: I) -> Self {
        Self(Arc::new(pools.into_iter().collect()))
    }
}

impl LegacyPools {
    /// Returns the pool of a role.
    ///
    /// # Errors
    /// The role is invalid.
    pub(crate) fn pool(&self, role: &str) -> Result<String, String> {
        let exact = names::pool(role)?;
        Ok(self.find(role).unwrap_or(exact))
    }

    /// Replaces each role in a call by the spelling that [`names::pool`] maps to the role's pool.
    pub(crate) fn normalize(&self, call: &mut Value) {
        if !self.0.is_empty() {
            respell(call, &|role| self.find(role).map(|pool| names::role(&pool)));
        }
    }

    fn find(&self, role: &str) -> Option<String> {
        let lossy = role.chars().map(|c| match c {
            '/' | '.' => '.',
            c if c.is_ascii_alphanumeric() => c.to_ascii_lowercase(),
            _ => '-',
        });
        Some(lossy.collect()).filter(|pool| self.0.contains(pool) && names::pool(role).is_ok())
    }
}

/// Replaces the value of each `role` field in a message for which `replacement` has a result.
pub(crate) fn respell(message: &mut Value, replacement: &impl Fn(&str) -> Option<String>) {
    if let Value::Array(items) = message {
        for item in items {
            respell(item, replacement);
        }
    } else if let Value::Object(fields) = message {
        for (name, value) in fields {
            if name == "role"
                && let Some(role) = value.as_str().and_then(replacement)
            {
                *value = role.into();
            } else {
                respell(value, replacement);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_pools_from_before_the_upgrade_have_several_spellings() {
        let legacy = LegacyPools::from_iter(["team-a", "a.b"].map(str::to_owned));
        for (role, pool) in [("Team_A", "team-a"), ("a.b", "a.b"), ("*", "default")] {
            assert_eq!(legacy.pool(role).unwrap(), pool);
        }
        assert_eq!(legacy.pool("Team_B"), names::pool("Team_B"));
        let call = |role| json!({"name": "Team_A", "list": [{"role": role}, {"role": "Team_B"}, {"role": "team a"}]});
        let mut given = call("Team_A");
        legacy.normalize(&mut given);
        assert_eq!(given, call("team-a"));
    }
}
