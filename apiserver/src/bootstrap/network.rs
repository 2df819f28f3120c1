//! The network objects that the servers maintain: the ranges of Services, the Services `kubernetes`
//! and `kube-dns`, the endpoints of the former, and the built-in IngressClass. They are stored
//! directly, because the verbs keep users from writing them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddrV4;

use bytes::Bytes;
use jiff::Timestamp;
use k8s_openapi::Resource;
use k8s_openapi::api::core::v1::{Endpoints, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::{IngressClass, ServiceCIDR};
use serde_json::{Value, json};
use stoa_manifests::kinds::ingress_parameters::{DEFAULT_PARAMETERS, IngressIdentity};
use stoa_manifests::kinds::{API_VERSION, GROUP};
use stoa_objects::status::StatusError;
use stoa_objects::{keys, metadata};
use stoa_registry::draft;
use stoa_registry::ids::IdSequence;
use stoa_registry::kinds::network::claims;
use stoa_registry::kinds::network::endpoints::SERVICE_NAME_LABEL;
use stoa_registry::kinds::network::ingress::{BUILT_IN_CLASS, DEFAULT_ANNOTATION};
use stoa_registry::kinds::network::service::normalize;
use stoa_registry::plugins::service::allocation;
use stoa_registry::service_ranges::{API_SERVICE, DNS_SERVICE, ServiceRangeFlags, ServiceRanges};
use stoa_registry::staged_txn::StagedTxn;
use stoa_registry::write::WriteContext;

use crate::engine::write::WriteRequest;
use crate::leader_api::LeaderApi;

/// The label that keeps controllers away from the slices of others, and its value in ours.
const MANAGED_BY: (&str, &str) = (
    "endpointslice.kubernetes.io/managed-by",
    "apiserver.stoa.dev",
);

/// Plans writes that need no verb.
type DirectPlanner<'a> = dyn Fn(&mut StagedTxn) -> Result<(), StatusError> + Send + Sync + 'a;

/// Commits a plan, unless it changes nothing in this replica's view.
///
/// # Errors
/// The plan fails, or the store cannot commit.
pub(crate) async fn write_if_changed(
    engine: &dyn LeaderApi,
    (now, seed): (Timestamp, u128),
    plan: &DirectPlanner<'_>,
) -> Result<(), StatusError> {
    let mut trial = StagedTxn::new(engine.local_view());
    plan(&mut trial)?;
    if trial.writes().next().is_none() {
        return Ok(());
    }
    drop(trial);
    let plan = |staged: &mut StagedTxn, _: &mut WriteContext<'_>| plan(staged).map(|()| Vec::new());
    let request = WriteRequest::internal(now, seed);
    engine.write(&request, &plan).await.map(|_committed| ())
}

/// Logs that this server's `--service-cidr` has no effect, if so.
pub(crate) fn warn_if_range_differs(engine: &dyn LeaderApi) {
    let stored = ServiceRanges::stored(&engine.local_view()).map(|ranges| ranges.cidr);
    let flags = engine.service_flags();
    if !flags.replaces_cidr
        && let Some(flag) = flags.cidr
        && let Some(stored) = stored
        && flag != stored
    {
        tracing::warn!(
            "--service-cidr {flag} is ignored: this cluster's Services use {stored}, which cannot be changed"
        );
    }
}

/// Plans the objects in one transaction.
#[derive(Debug)]
pub(crate) struct NetworkObjects<'a> {
    staged: &'a mut StagedTxn,
    now: Timestamp,
    ids: IdSequence,
}

impl<'a> NetworkObjects<'a> {
    pub(crate) fn new(staged: &'a mut StagedTxn, (now, seed): (Timestamp, u128)) -> Self {
        let ids = IdSequence::new(seed);
        Self { staged, now, ids }
    }

    /// Ensures everything but the endpoints.
    ///
    /// # Errors
    /// A range that replaces the stored one is too small for the Services.
    pub(crate) fn ensure(&mut self, flags: ServiceRangeFlags) -> Result<(), StatusError> {
        let stored = claims::ranges(self.staged);
        let ranges = flags.applied_to(stored);
        if stored != Some(ranges) {
            self.staged.put(&keys::service_ranges(), json!(ranges));
        }
        if stored.is_some_and(|stored| stored.cidr != ranges.cidr) {
            for key in self.staged.keys(&keys::resource_prefix("", "services")) {
                allocation::readdress(self.staged, &key, self.now)?;
            }
        }
        self.ensure_range(ranges);
        let labels = json!({"component": "apiserver", "provider": "kubernetes"});
        let ports = json!([{"name": "https", "port": 443}]);
        self.ensure_service(API_SERVICE, ranges, &labels, &ports)?;
        let ports = json!([{"name": "dns", "port": 53, "protocol": "UDP"}, {"name": "dns-tcp", "port": 53}]);
        self.ensure_service(DNS_SERVICE, ranges, &json!({"k8s-app": "kube-dns"}), &ports)?;
        // An administrator may change it, to make another class the default.
        if !self
            .staged
            .exists(&key_of::<IngressClass>(None, BUILT_IN_CLASS))
        {
            let class = json!({
                "metadata": {"annotations": {DEFAULT_ANNOTATION: "true"}, "generation": 1},
                "spec": {"controller": stoa_manifests::wire::BUILTIN_INGRESS_CONTROLLER},
            });
            self.put::<IngressClass>(None, BUILT_IN_CLASS, class);
            self.ensure_ingress_parameters();
        }
        Ok(())
    }

    /// Only a new cluster gets them. In an upgraded one, an identity would cut off the Pods whose policy
    /// the Ingress passes today, as that of their own host.
    fn ensure_ingress_parameters(&mut self) {
        let key = keys::object(GROUP, "ingressparameters", None, DEFAULT_PARAMETERS);
        if self.staged.exists(&key) {
            return;
        }
        let metadata = json!({
            "name": DEFAULT_PARAMETERS, "uid": self.ids.uid(), "generation": 1,
            "creationTimestamp": metadata::format_time(self.now),
        });
        let parameters = json!({
            "apiVersion": API_VERSION, "kind": "IngressParameters", "metadata": metadata,
            "spec": {"identity": IngressIdentity::default()},
        });
        self.staged.put(&key, parameters);
    }

    fn ensure_range(&mut self, ranges: ServiceRanges) {
        const NAME: &str = "kubernetes";
        let stored = self.staged.read(&key_of::<ServiceCIDR>(None, NAME));
        let created = stored.map(|own| metadata::text(&own, "creationTimestamp").to_owned());
        let ready = json!({
            "type": "Ready", "status": "True", "reason": "InUse", "message": "Services get their addresses from this range",
            "lastTransitionTime": created.unwrap_or_else(|| metadata::format_time(self.now)),
        });
        let range = json!({
            "metadata": {"annotations": {"stoa.dev/node-port-range": ranges.node_ports}},
            "spec": {"cidrs": [ranges.cidr]}, "status": {"conditions": [ready]},
        });
        self.put::<ServiceCIDR>(None, NAME, range);
    }

    fn ensure_service(
        &mut self,
        (namespace, name): (&str, &str),
        ranges: ServiceRanges,
        labels: &Value,
        ports: &Value,
    ) -> Result<(), StatusError> {
        let spec =
            json!({"clusterIP": ranges.cidr.system_address((namespace, name)), "ports": ports});
        let mut service: Service =
            draft::decode(&json!({"metadata": {"labels": labels}, "spec": spec}))?;
        normalize(&mut service);
        let (key, service) = self.merged::<Service>(Some(namespace), name, json!(service));
        claims::record(self.staged, &key, &service, self.now);
        self.put_if_changed(&key, service);
        Ok(())
    }

    /// Sets the endpoints of the Service `kubernetes`, each with whether it is ready. A slice has one
    /// set of ports, so servers on one host need a slice each.
    pub(crate) fn ensure_api_endpoints(&mut self, servers: &BTreeMap<SocketAddrV4, bool>) {
        let (namespace, service) = API_SERVICE;
        let mut by_port: BTreeMap<u16, Vec<(String, bool)>> = BTreeMap::new();
        for (server, is_ready) in servers {
            by_port
                .entry(server.port())
                .or_default()
                .push((server.ip().to_string(), *is_ready));
        }
        let mut subsets = Vec::new();
        let mut slices = BTreeSet::new();
        for (n, (port, addresses)) in by_port.into_iter().enumerate() {
            let ports = json!([{"name": "https", "port": port, "protocol": "TCP"}]);
            subsets.push(endpoints_subset(&addresses, &ports));
            let endpoint = |(ip, ready)| json!({"addresses": [ip], "conditions": {"ready": ready}});
            let endpoints: Value = addresses.into_iter().map(endpoint).collect();
            let slice = json!({
                "metadata": {"labels": {SERVICE_NAME_LABEL: service, MANAGED_BY.0: MANAGED_BY.1}},
                "addressType": "IPv4", "ports": ports,
                "endpoints": endpoints,
            });
            let name = if n == 0 {
                service.to_owned()
            } else {
                format!("{service}-{port}")
            };
            self.put::<EndpointSlice>(Some(namespace), &name, slice);
            slices.insert(key_of::<EndpointSlice>(Some(namespace), &name));
        }
        for key in self
            .staged
            .keys(&key_of::<EndpointSlice>(Some(namespace), service))
        {
            let slice = self.staged.peek::<Value>(&key).unwrap_or_default();
            if slice["metadata"]["labels"][MANAGED_BY.0] == MANAGED_BY.1 && !slices.contains(&key) {
                self.staged.remove(&key);
            }
        }
        let labels = json!({"endpointslice.kubernetes.io/skip-mirror": "true"});
        let endpoints = json!({"metadata": {"labels": labels}, "subsets": subsets});
        self.put::<Endpoints>(Some(namespace), service, endpoints);
    }

    fn put<T: Resource>(&mut self, namespace: Option<&str>, name: &str, wanted: Value) {
        let (key, object) = self.merged::<T>(namespace, name, wanted);
        self.put_if_changed(&key, object);
    }

    fn put_if_changed(&mut self, key: &Bytes, object: Value) {
        if self.staged.read(key).is_none_or(|stored| *stored != object) {
            self.staged.put(key, object);
        }
    }

    /// Returns the key and the object to store. It keeps the metadata that others have added.
    fn merged<T: Resource>(
        &mut self,
        namespace: Option<&str>,
        name: &str,
        mut wanted: Value,
    ) -> (Bytes, Value) {
        let key = key_of::<T>(namespace, name);
        let mut merged = match self.staged.read(&key) {
            Some(stored) => stored["metadata"].clone(),
            None => {
                json!({"uid": self.ids.uid(), "creationTimestamp": metadata::format_time(self.now)})
            }
        };
        json_patch::merge(&mut merged, &wanted["metadata"]);
        json_patch::merge(&mut merged, &json!({"name": name, "namespace": namespace}));
        wanted["metadata"] = merged;
        wanted["apiVersion"] = T::API_VERSION.into();
        wanted["kind"] = T::KIND.into();
        (key, wanted)
    }
}

/// Returns a subset of an Endpoints object, for IP addresses with whether each is ready.
fn endpoints_subset(addresses: &[(String, bool)], ports: &Value) -> Value {
    let mut subset = json!({ "ports": ports });
    for (field, wanted) in [("addresses", true), ("notReadyAddresses", false)] {
        let found = addresses.iter().filter(|(_, ready)| *ready == wanted);
        let found: Vec<Value> = found.map(|(ip, _)| json!({ "ip": ip })).collect();
        if !found.is_empty() {
            subset[field] = found.into();
        }
    }
    subset
}

fn key_of<T: Resource>(namespace: Option<&str>, name: &str) -> Bytes {
    keys::object(T::GROUP, T::URL_PATH_SEGMENT, namespace, name)
}
