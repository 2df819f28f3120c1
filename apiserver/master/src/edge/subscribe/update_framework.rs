//! The UPDATE_FRAMEWORK call, and changes to the spec of a subscribed framework.

use http::StatusCode;
use kube::api::{Api, PostParams};
use manifests::kinds::{Framework, FrameworkSpec};
use mesos_listener::MesosResponse;
use serde_json::Value;

use super::{SubscribeError, TRIES, ensure_pool};
use crate::auth::MesosCaller;
use crate::context::MasterContext;
use crate::edge::subresources::code;
use crate::scheduler::framework::OfferOptions;
use crate::scheduler::{check, framework};

/// Handles UPDATE_FRAMEWORK, which updates a framework like SUBSCRIBE but keeps its stream.
pub(in crate::edge) async fn update(
    caller: &MesosCaller,
    context: &MasterContext,
    call: &Value,
) -> MesosResponse {
    let body = &call["update_framework"];
    let info = &body["framework_info"];
    if let Some(why) = check::info_problem(info) {
        return mesos_listener::text(StatusCode::BAD_REQUEST, why);
    }
    let options = match OfferOptions::of(body) {
        Ok(options) => options,
        Err(why) => return mesos_listener::text(StatusCode::BAD_REQUEST, why),
    };
    let id = check::framework(call).unwrap_or_default();
    let changed = change(caller, id, |spec| {
        let before = spec.mesos.clone().unwrap_or_default();
        for field in ["principal", "user", "checkpoint"] {
            if info.get(field).is_some() && check::differs(&info[field], &before[field]) {
                return Err(format!("Updating 'FrameworkInfo.{field}' is unsupported"));
            }
        }
        let mut merged = info.clone();
        for field in ["principal", "user", "checkpoint"] {
            if let (None, Some(value)) = (merged.get(field), before.get(field)) {
                merged[field] = value.clone();
            }
        }
        let revived = spec.demand.as_ref().map_or(0, |demand| demand.revived);
        *spec = framework::spec(&merged, &options, Some(spec), revived);
        Ok(())
    })
    .await;
    if let Err((code, why)) = changed {
        return mesos_listener::text(code, why);
    }
    for pool in framework::pools(&check::roles(info)) {
        if let Err(SubscribeError::Rejected(why) | SubscribeError::Unavailable(why)) =
            ensure_pool(context, caller, &pool).await
        {
            return mesos_listener::text(StatusCode::SERVICE_UNAVAILABLE, why);
        }
    }
    mesos_listener::text(StatusCode::OK, "")
}

/// Modifies a framework's spec, retrying on conflicts.
pub(in crate::edge) async fn change(
    caller: &MesosCaller,
    id: &str,
    alter: impl Fn(&mut FrameworkSpec) -> Result<(), String>,
) -> Result<(), (StatusCode, String)> {
    let frameworks: Api<Framework> = Api::namespaced(caller.client.clone(), &caller.namespace);
    let failed = |error: &kube::Error| {
        let code = StatusCode::from_u16(code(error)).unwrap_or(StatusCode::SERVICE_UNAVAILABLE);
        (code, error.to_string())
    };
    for _ in 0..TRIES {
        let found = frameworks
            .get_opt(id)
            .await
            .map_err(|error| failed(&error))?;
        let Some(mut known) = found else {
            return Err((StatusCode::CONFLICT, "Framework was removed".to_owned()));
        };
        let before = known.spec.clone();
        alter(&mut known.spec).map_err(|why| (StatusCode::BAD_REQUEST, why))?;
        if known.spec == before {
            return Ok(());
        }
        match frameworks.replace(id, &PostParams::default(), &known).await {
            Ok(_) => return Ok(()),
            Err(error) if code(&error) == 409 => {}
            Err(error) => return Err(failed(&error)),
        }
    }
    Err((
        StatusCode::CONFLICT,
        "the framework is being modified concurrently: try again".to_owned(),
    ))
}
