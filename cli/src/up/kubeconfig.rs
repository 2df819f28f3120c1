//! The kubeconfig of a local cluster. `up` keeps its addresses and credentials current, and the rest
//! of the file belongs to the user.

use std::convert::Infallible;
use std::fs;
use std::io::ErrorKind;
use std::time::Duration;

use kube::config::{
    AuthInfo, Cluster, Context, Kubeconfig, NamedAuthInfo, NamedCluster, NamedContext,
    NamedExtension,
};
use serde_json::json;
use stoa_apiserver::pki::SERVERS_EXTENSION;

use super::layout::UpDataDir;
use super::plan::LocalClusterPlan;
use crate::connect::ConnectionFlags;
use crate::exit::{CliError, CliResult};
use crate::output;

/// Names that the file of every data directory has, so that a script need not know the cluster's name.
const COMMON_NAME: &str = "stoa";
const COMMON_USER: &str = "admin";

/// The CA and the administrator's credentials, as the first server has written them.
struct ClusterCredentials {
    ca: Option<String>,
    admin: AuthInfo,
}

/// Creates or updates the file.
pub(super) fn write(layout: &UpDataDir, plan: &LocalClusterPlan) -> CliResult {
    let credentials = read_credentials(layout, plan)?;
    let mut config = read_or_set_aside(layout)?;
    let before = to_yaml(&config)?;
    update(&mut config, plan, &credentials);
    let path = layout.kubeconfig();
    let after = to_yaml(&config)?;
    // A file that is not rewritten also keeps its comments.
    if after == before {
        return layout.share(&path);
    }
    layout.write_file(&path, after.as_bytes(), 0o600)
}

/// Updates the file whenever the first server renews its certificates, e.g. during CA rotation.
pub(super) async fn refresh(layout: &UpDataDir, plan: &LocalClusterPlan) -> Infallible {
    let certificates = || {
        let ClusterCredentials { ca, admin } = read_credentials(layout, plan).ok()?;
        Some((ca, admin.client_certificate_data))
    };
    let mut adopted = certificates();
    loop {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let present = certificates();
        if present != adopted && write(layout, plan).is_ok() {
            adopted = present;
        }
    }
}

/// Returns the flags with which `up` and `status` connect to a running cluster.
pub(super) fn as_admin(layout: &UpDataDir, plan: &LocalClusterPlan) -> CliResult<ConnectionFlags> {
    let config = crate::kubeconfig::read(&layout.kubeconfig());
    let config = config.map_err(|failure| failure.hint("the cluster may still be starting"))?;
    Ok(ConnectionFlags {
        kubeconfig: Some(layout.kubeconfig()),
        context: admin_context(&config.kubeconfig, plan),
        ..ConnectionFlags::default()
    })
}

/// Returns a context with the cluster's administrator, whatever the user has renamed or selected.
fn admin_context(config: &Kubeconfig, plan: &LocalClusterPlan) -> Option<String> {
    let is_admin = |own: &Context| own.cluster == plan.name && own.user == Some(plan.admin());
    let contexts = config.contexts.iter();
    let contexts = contexts.filter(|named| named.context.as_ref().is_some_and(is_admin));
    let names = contexts.map(|named| named.name.clone());
    names.min_by_key(|name| *name != plan.name)
}

fn read_credentials(layout: &UpDataDir, plan: &LocalClusterPlan) -> CliResult<ClusterCredentials> {
    let source = layout.data(&plan.replicas[0].name).join("kubeconfig");
    let mut config = crate::kubeconfig::read(&source)?.kubeconfig;
    let cluster = config.clusters.pop().and_then(|named| named.cluster);
    let admin = config.auth_infos.pop().and_then(|named| named.auth_info);
    let (cluster, admin) = cluster
        .zip(admin)
        .ok_or_else(|| CliError::new(format!("{} has no credentials", source.display())))?;
    let ca = cluster.certificate_authority_data;
    Ok(ClusterCredentials { ca, admin })
}

fn read_or_set_aside(layout: &UpDataDir) -> CliResult<Kubeconfig> {
    let path = layout.kubeconfig();
    let bytes = match fs::read(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Kubeconfig::default()),
        read => read.map_err(|error| layout.unusable().with_cause(error))?,
    };
    let text = stoa_manifests::text::decode(&bytes).ok();
    if let Some(config) = text.and_then(|text| Kubeconfig::from_yaml(&text).ok()) {
        return Ok(config);
    }

    let aside = path.with_extension("invalid");
    fs::rename(&path, &aside)?;
    output::warn(&[format!(
        "the kubeconfig was invalid; it is now {}",
        aside.display()
    )]);
    Ok(Kubeconfig::default())
}

/// Users extract single values with grep, so each stays on one line, however long.
fn to_yaml(config: &Kubeconfig) -> CliResult<String> {
    let options = serde_saphyr::ser_options! { prefer_block_scalars: false };
    serde_saphyr::to_string_with_options(config, options)
        .map_err(|e| CliError::new("cannot encode the kubeconfig").with_cause(e))
}

fn update(config: &mut Kubeconfig, plan: &LocalClusterPlan, credentials: &ClusterCredentials) {
    config.api_version.get_or_insert("v1".to_owned());
    config.kind.get_or_insert("Config".to_owned());
    // One cluster for each server lets kubectl work while the first one is down.
    let replicas = plan.replicas.iter().enumerate();
    let replicas =
        replicas.map(|(index, one)| (&*one.name, format!("{}-{}", plan.name, one.name), index));
    let names = [(COMMON_NAME, plan.name.clone(), 0)]
        .into_iter()
        .chain(replicas);
    let clusters = names.flat_map(|(common, own, index)| {
        [
            (own, plan.admin(), index),
            (common.to_owned(), COMMON_USER.to_owned(), index),
        ]
    });
    let clusters: Vec<_> = clusters.collect();
    // Later, the user may rename or delete contexts.
    if config.clusters.iter().all(|named| named.name != plan.name) {
        for (name, user, _) in &clusters {
            add_context(config, name, user);
        }
        config.current_context.get_or_insert(plan.name.clone());
    }
    let servers: Vec<_> = (0..plan.replicas.len()).map(|it| plan.url(it)).collect();
    for (name, _, index) in clusters {
        let mut all = config.clusters.iter_mut();
        let Some(named) = all.find(|named| named.name == name) else {
            let mut cluster = Cluster {
                certificate_authority_data: credentials.ca.clone(),
                ..Cluster::default()
            };
            update_cluster(&mut cluster, &servers, index, credentials);
            config.clusters.push(NamedCluster {
                name,
                cluster: Some(cluster),
                ..NamedCluster::default()
            });
            continue;
        };
        update_cluster(
            named.cluster.get_or_insert_default(),
            &servers,
            index,
            credentials,
        );
    }
    for name in [plan.admin(), COMMON_USER.to_owned()] {
        update_admin(config, name, &credentials.admin);
    }
}

/// Adds a context for the cluster of the same name.
fn add_context(config: &mut Kubeconfig, name: &str, user: &str) {
    if config.contexts.iter().all(|named| named.name != name) {
        config.contexts.push(NamedContext {
            name: name.to_owned(),
            context: Some(Context {
                cluster: name.to_owned(),
                user: Some(user.to_owned()),
                namespace: Some("default".to_owned()),
                ..Context::default()
            }),
            ..NamedContext::default()
        });
    }
}

/// A server that the extension does not list is the user's, such as the end of a tunnel. So is the
/// choice to do without the embedded CA.
fn update_cluster(
    cluster: &mut Cluster,
    servers: &[String],
    index: usize,
    credentials: &ClusterCredentials,
) {
    let extensions = cluster.extensions.get_or_insert_default();
    let listed = extensions.iter().find(|it| it.name == SERVERS_EXTENSION);
    let listed = listed.and_then(|it| it.extension["servers"].as_array());
    if listed.is_none_or(|urls| urls.contains(&json!(cluster.server))) {
        cluster.server = Some(servers[index].clone());
    }
    extensions.retain(|it| it.name != SERVERS_EXTENSION);
    extensions.push(NamedExtension {
        name: SERVERS_EXTENSION.to_owned(),
        extension: json!({ "servers": servers }),
    });
    if cluster.certificate_authority_data.is_some() {
        cluster
            .certificate_authority_data
            .clone_from(&credentials.ca);
    }
}

fn update_admin(config: &mut Kubeconfig, name: String, admin: &AuthInfo) {
    let Some(named) = config.auth_infos.iter_mut().find(|it| it.name == name) else {
        return config.auth_infos.push(NamedAuthInfo {
            name,
            auth_info: Some(admin.clone()),
            ..NamedAuthInfo::default()
        });
    };
    let user = named.auth_info.as_mut();
    if let Some(user) = user.filter(|user| user.client_certificate_data.is_some()) {
        user.client_certificate_data
            .clone_from(&admin.client_certificate_data);
        user.client_key_data.clone_from(&admin.client_key_data);
    }
}

#[cfg(test)]
mod tests {
    use stoa_manifests::jsonpath::JsonPathTemplate;

    use super::*;

    /// Updates a file for the cluster `c`, whose server is at port 9.
    fn updated(text: &str) -> Kubeconfig {
        let plan =
            json!({"name": "c", "replicas": [{"name": "s1", "api": 9, "peer": 8}], "agents": []});
        let admin = json!({"client-certificate-data": "new", "client-key-data": "new"});
        let credentials = ClusterCredentials {
            ca: Some("new".to_owned()),
            admin: serde_json::from_value(admin).unwrap(),
        };
        let mut config = Kubeconfig::from_yaml(text).unwrap();
        update(
            &mut config,
            &serde_json::from_value(plan).unwrap(),
            &credentials,
        );
        config
    }

    fn assert_has(config: &Kubeconfig, fields: &[(&str, &str)]) {
        for (path, expected) in fields {
            let template = JsonPathTemplate::parse(&format!("{{.{path}}}")).unwrap();
            assert_eq!(template.render(&json!(config)), *expected, "{path}");
        }
    }

    #[test]
    fn a_new_file_has_its_own_names_and_the_released_ones() {
        let config = updated("");
        let fields = [
            ("current-context", "c"),
            ("clusters[*].name", "c stoa c-s1 s1"),
            ("users[*].name", "c-admin admin"),
            ("contexts[*].name", "c stoa c-s1 s1"),
            ("contexts[*].context.cluster", "c stoa c-s1 s1"),
        ];
        assert_has(&config, &fields);
        let text = to_yaml(&config).unwrap();
        assert_eq!(to_yaml(&updated(&text)).unwrap(), text);
    }

    #[test]
    fn a_released_file_keeps_its_contexts() {
        let config = updated(
            "current-context: dev
clusters: [{name: stoa, cluster: {server: 'https://127.0.0.1:1', certificate-authority-data: old}}]
users: [{name: admin, user: {client-certificate-data: old}}]
contexts: [{name: dev, context: {cluster: stoa, user: admin, namespace: dev}}]",
        );
        let context = r#"{"cluster":"stoa","namespace":"dev","user":"admin"}"#;
        let fields = [
            ("current-context", "dev"),
            ("contexts[0].context", context),
            ("clusters[0].cluster.server", "https://127.0.0.1:9"),
            ("clusters..certificate-authority-data", "new new new new"),
            ("users..client-certificate-data", "new new"),
        ];
        assert_has(&config, &fields);
    }

    #[test]
    fn the_changes_of_the_user_are_kept() {
        let config = updated(
            "current-context: mine
preferences: {colors: true}
clusters:
- {name: other, cluster: {server: 'https://other'}}
- name: c
  cluster:
    server: https://tunnel
    insecure-skip-tls-verify: true
    extensions: [{name: stoa.dev/servers, extension: {servers: ['https://127.0.0.1:1']}}]
users: [{name: admin, user: {token: t}}, {name: c-admin, user: {client-certificate-data: old, as: ann}}]
contexts: [{name: mine, context: {cluster: c, user: c-admin, namespace: dev}}]",
        );
        let fields = [
            ("preferences.colors", "true"),
            ("contexts[*].name", "mine"),
            ("clusters[0].cluster", r#"{"server":"https://other"}"#),
            ("clusters[1].cluster.server", "https://tunnel"),
            ("clusters[1].cluster.certificate-authority-data", ""),
            ("users[0].user.token", "t"),
            ("users[1].user.as", "ann"),
            ("users[1].user.client-certificate-data", "new"),
        ];
        assert_has(&config, &fields);
    }
}
