//! The UPDATE_FRAMEWORK call, and changes to the spec of a subscribed framework.

use http::StatusCode;
use kube::api::PostParams;
use stoa_client::Api;
use stoa_manifests::kinds::{Framework, FrameworkSpec};
use stoa_mesos_listener::MesosResponse;
use stoa_mesos_types::message::{FrameworkInfo, SubscribeCall};

use super::{ATTEMPTS_MAX, SubscribeError, ensure_pool};
use crate::auth::MesosCaller;
use crate::context::MasterContext;
use crate::edge::subresources::status_code;
use crate::scheduler::framework::OfferOptions;
use crate::scheduler::{check, framework};

/// Handles UPDATE_FRAMEWORK, which updates a framework like SUBSCRIBE but keeps its stream.
pub(in crate::edge) async fn update(
    caller: &MesosCaller,
    context: &MasterContext,
    body: SubscribeCall,
) -> MesosResponse {
    let info = &body.framework_info;
    if let Some(reason) = check::framework_info_error(info) {
        return stoa_mesos_listener::text(StatusCode::BAD_REQUEST, reason);
    }
    let options = match OfferOptions::from_call(&body) {
        Ok(options) => options,
        Err(reason) => return stoa_mesos_listener::text(StatusCode::BAD_REQUEST, reason),
    };
    let name = stoa_mesos_types::names::framework_name(info.id.as_deref().unwrap_or_default());
    let changed = modify_spec(caller, &name, |spec| {
        let merged = check::updated_info(FrameworkInfo::from_spec(spec).unwrap_or_default(), info)?;
        let revived = spec.demand.as_ref().map_or(0, |demand| demand.revived);
        *spec = framework::spec(&merged, &options, Some(spec), revived);
        Ok(())
    })
    .await;
    if let Err((code, reason)) = changed {
        return stoa_mesos_listener::text(code, reason);
    }
    for pool in &options.pools {
        if let Err(SubscribeError::Rejected(reason) | SubscribeError::Unavailable(reason)) =
            ensure_pool(context, caller, pool).await
        {
            return stoa_mesos_listener::text(StatusCode::SERVICE_UNAVAILABLE, reason);
        }
    }
    stoa_mesos_listener::text(StatusCode::OK, "")
}

/// Modifies a framework's spec, retrying on conflicts.
pub(in crate::edge) async fn modify_spec(
    caller: &MesosCaller,
    name: &str,
    modify: impl Fn(&mut FrameworkSpec) -> Result<(), String>,
) -> Result<(), (StatusCode, String)> {
    let frameworks: Api<Framework> = Api::namespaced(caller.client.clone(), &caller.namespace);
    let failed = |error: kube::Error| {
        let code =
            StatusCode::from_u16(status_code(&error)).unwrap_or(StatusCode::SERVICE_UNAVAILABLE);
        (code, stoa_client::ApiRequestError::from(error).to_string())
    };
    for _ in 0..ATTEMPTS_MAX {
        let found = frameworks.get_opt(name).await.map_err(failed)?;
        let Some(mut known) = found else {
            return Err((StatusCode::CONFLICT, "Framework was removed".to_owned()));
        };
        let before = known.spec.clone();
        modify(&mut known.spec).map_err(|reason| (StatusCode::BAD_REQUEST, reason))?;
        if known.spec == before {
            return Ok(());
        }
        match frameworks
            .replace(name, &PostParams::default(), &known)
            .await
        {
            Ok(_) => return Ok(()),
            Err(error) if status_code(&error) == 409 => {}
            Err(error) => return Err(failed(error)),
        }
    }
    Err((
        StatusCode::CONFLICT,
        "the framework is being modified concurrently: try again".to_owned(),
    ))
}
