//! `MesosResource`: one `Resource` message, with its reservations and its persistent volume.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use stoa_manifests::codec;
use stoa_manifests::resources::{CPUS, DISK, Resources};

use crate::{amounts, names};

/// Whether a reservation is part of the agent's configuration, or was made through the API.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
enum ReservationType {
    Static,
    #[default]
    #[serde(other)]
    Dynamic,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct ReservationLabels {
    #[serde(default)]
    labels: Vec<ReservationLabel>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct ReservationLabel {
    key: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<String>,
}

/// `Resource.ReservationInfo`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct ReservationInfo {
    #[serde(default, rename = "type")]
    kind: ReservationType,
    #[serde(default)]
    role: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    principal: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    labels: Option<ReservationLabels>,
}

impl ReservationInfo {
    /// Returns what distinguishes this reservation from others. The order of labels does not.
    fn identity(&self) -> (String, Option<&str>, Vec<&ReservationLabel>) {
        let mut labels: Vec<_> = self.labels.iter().flat_map(|all| &all.labels).collect();
        labels.sort();
        let pool = names::pool(&self.role).unwrap_or_default();
        (pool, self.principal.as_deref(), labels)
    }
}

/// The reservations of a resource, each a refinement of the one before. Empty means unreserved.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ReservationStack(Vec<ReservationInfo>);

/// Ignores the reservation type, which older clients do not send back.
impl PartialEq for ReservationStack {
    fn eq(&self, other: &Self) -> bool {
        self.identities() == other.identities()
    }
}

impl ReservationStack {
    /// Returns the stack of a reservation without a principal or labels.
    pub(crate) fn for_role(role: &str, is_static: bool) -> Self {
        let kind = if is_static {
            ReservationType::Static
        } else {
            ReservationType::Dynamic
        };
        let info = (role != "*").then(|| ReservationInfo {
            kind,
            role: role.to_owned(),
            ..ReservationInfo::default()
        });
        Self(info.into_iter().collect())
    }

    /// Reads a Reservation's `spec.mesos`. Returns `None` if it is empty or invalid.
    pub(crate) fn from_stored(stored: &[Value]) -> Option<Self> {
        let infos = stored.iter().map(codec::from_value::<ReservationInfo>);
        let infos: Vec<_> = infos.collect::<Result<_, _>>().ok()?;
        (!infos.is_empty()).then_some(Self(infos))
    }

    fn identities(&self) -> Vec<(String, Option<&str>, Vec<&ReservationLabel>)> {
        self.0.iter().map(ReservationInfo::identity).collect()
    }

    /// Returns true for unreserved resources.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the role that the resources are reserved for, or `*`.
    #[must_use]
    pub fn role(&self) -> &str {
        self.0.last().map_or("*", |top| &top.role)
    }

    /// Returns the pool of [`Self::role`].
    #[must_use]
    pub fn pool(&self) -> String {
        names::pool(self.role()).unwrap_or_default()
    }

    pub(crate) fn principal(&self) -> Option<&str> {
        self.0.last()?.principal.as_deref()
    }

    pub(crate) fn is_refined(&self) -> bool {
        self.0.len() > 1
    }

    pub(crate) fn is_static(&self) -> bool {
        let top = self.0.last();
        top.is_some_and(|top| top.kind == ReservationType::Static)
    }

    /// Returns the stack without its last reservation.
    pub(crate) fn parent(&self) -> Self {
        Self(
            self.0
                .split_last()
                .map_or(&[][..], |(_, rest)| rest)
                .to_vec(),
        )
    }

    /// Returns the name of the Reservation object for this stack on an agent.
    pub(crate) fn object_name(&self, agent: &str) -> String {
        if *self == Self::for_role(self.role(), false) {
            return Self::plain_name(agent, &self.pool());
        }
        let identity = json!([agent, self.identities()]);
        names::task("mesos", &identity.to_string())
    }

    /// The name ends with the length of the agent's name, so that no two pairs share one.
    pub(crate) fn plain_name(agent: &str, pool: &str) -> String {
        format!("mesos-{agent}-{pool}-{}", agent.len())
    }

    fn validate(&self) -> Result<(), String> {
        let mut above: Option<&str> = None;
        for ReservationInfo { role, kind, .. } in &self.0 {
            names::pool(role)?;
            if role == "*" {
                return Err("resources cannot be reserved for the role '*'".to_owned());
            }
            if let Some(above) = above {
                let below = role.strip_prefix(above);
                let refines = below.is_some_and(|rest| rest.starts_with('/'));
                if !refines || *kind == ReservationType::Static {
                    return Err(format!(
                        "the reservation for '{role}' is not a dynamic refinement of '{above}'"
                    ));
                }
            }
            above = Some(role);
        }
        Ok(())
    }

    /// Writes the stack into a `Resource`. Clients without `RESERVATION_REFINEMENT` read `role` and
    /// `reservation`, which cannot express a refinement.
    fn write(&self, resource: &mut Value, format: ResourceFormat) {
        let Some(top) = self.0.last() else {
            return;
        };
        let Some(fields) = resource.as_object_mut() else {
            return;
        };

        if format != ResourceFormat::Role {
            fields.insert("reservations".to_owned(), json!(self.0));
        }
        if format == ResourceFormat::Stack || self.is_refined() {
            fields.remove("role");
            return;
        }
        fields.insert("role".to_owned(), top.role.as_str().into());
        if top.kind == ReservationType::Dynamic {
            let mut info = json!(top);
            if let Some(info) = info.as_object_mut() {
                info.retain(|field, _| field != "type" && field != "role");
            }
            fields.insert("reservation".to_owned(), info);
        }
    }
}

/// The fields in which a `Resource` names its reservations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResourceFormat {
    /// `role` and `reservation`.
    Role,
    /// `reservations`.
    Stack,
    /// All of them, as in Mesos's endpoints.
    Both,
}

/// `Resource.DiskInfo.Persistence`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Persistence {
    pub id: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub principal: Option<String>,
}

/// The `Volume` of a persistent volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PersistentMount {
    pub container_path: String,
    pub mode: String,
}

/// `Resource.DiskInfo`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DiskInfo {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub persistence: Option<Persistence>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub volume: Option<PersistentMount>,
}

/// The fields of `Resource` besides its amount.
#[derive(Deserialize)]
struct ResourceFields {
    name: String,
    role: Option<String>,
    reservation: Option<ReservationInfo>,
    #[serde(default)]
    reservations: ReservationStack,
    #[serde(default)]
    disk: DiskInfo,
    shared: Option<Value>,
    revocable: Option<Value>,
}

/// An amount of resources with the same reservations, or one persistent volume.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct MesosResource {
    /// The reservations.
    pub stack: ReservationStack,
    pub(crate) amount: Resources,
    pub(crate) disk: DiskInfo,
    pub(crate) is_shared: bool,
    pub(crate) is_revocable: bool,
}

impl MesosResource {
    /// Parses a `Resource`.
    ///
    /// # Errors
    /// The resource is invalid.
    pub(crate) fn parse(resource: &Value) -> Result<Self, String> {
        let amount = amounts::from_mesos(&json!([resource]))?;
        let fields = codec::from_value::<ResourceFields>(resource)
            .map_err(|error| format!("a resource is invalid: {error}"))?;
        let name = fields.name;
        let disk = fields.disk;
        let role = fields.role.unwrap_or_else(|| "*".to_owned());
        let stack = match fields.reservation {
            _ if !fields.reservations.is_empty() => fields.reservations,
            Some(info) => ReservationStack(vec![ReservationInfo { role, ..info }]),
            None => ReservationStack::for_role(&role, true),
        };
        stack.validate()?;
        let problem = match (&disk.persistence, &disk.volume) {
            _ if fields.revocable.is_some() && (name != CPUS || !stack.is_empty()) => {
                Some("only unreserved 'cpus' can be revocable")
            }
            (Some(_), _) if name != DISK => Some("only 'disk' can be a persistent volume"),
            (Some(_), _) if stack.is_empty() => Some("a persistent volume needs reserved disk"),
            (Some(_), None) => Some("a persistent volume needs 'disk.volume'"),
            (None, Some(_)) => Some("'disk.volume' needs 'disk.persistence'"),
            (None, None) if fields.shared.is_some() => {
                Some("only a persistent volume can be shared")
            }
            (Some(_), Some(_)) | (None, None) => None,
        };
        if let Some(problem) = problem {
            return Err(format!("resource '{name}' is invalid: {problem}"));
        }
        Ok(Self {
            stack,
            amount: amount.exact().unwrap_or_default(),
            disk,
            is_shared: fields.shared.is_some(),
            is_revocable: fields.revocable.is_some(),
        })
    }

    /// Parses a list of `Resource`.
    pub(crate) fn parse_list(resources: &Value) -> Result<Vec<Self>, String> {
        let list = resources.as_array().into_iter().flatten();
        list.map(Self::parse).collect()
    }

    /// Returns the id of the persistent volume, if this is one.
    pub(crate) fn volume_id(&self) -> Option<&str> {
        Some(&self.disk.persistence.as_ref()?.id)
    }

    /// Returns one `Resource` for each resource name.
    #[must_use]
    pub fn to_mesos(&self, format: ResourceFormat) -> Vec<Value> {
        let mut list = amounts::to_mesos(&self.amount.to_list());
        for resource in &mut list {
            self.stack.write(resource, format);
            if self.volume_id().is_some() {
                resource["disk"] = json!(self.disk);
            }
            if self.is_shared {
                resource["shared"] = json!({});
            }
        }
        list
    }
}
