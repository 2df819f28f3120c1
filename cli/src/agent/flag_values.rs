//! Parses the values of the agent's flags.

use stoa_manifests::kinds::Reserved;
use stoa_manifests::kinds::pod_network::PodRouting;
use stoa_manifests::resources::{GPUS, Milli, ResourceList, Resources};

use crate::exit::{CliError, CliResult};

pub(super) fn parse_routing(text: &str) -> Result<PodRouting, &'static str> {
    match text {
        "auto" => Ok(PodRouting::Auto),
        "direct" => Ok(PodRouting::Direct),
        "vxlan" => Ok(PodRouting::Vxlan),
        _ => Err("use auto, direct or vxlan"),
    }
}

/// The parsed value of `--resources`.
#[derive(Clone, Debug)]
pub(super) struct DeclaredResources {
    pub(super) amounts: Resources,
    /// True if the flag mentions GPUs, even with a count of zero.
    pub(super) has_gpus: bool,
}

pub(super) fn parse_declared_resources(text: &str) -> Result<DeclaredResources, String> {
    let list: Result<ResourceList, _> = text.parse();
    Ok(DeclaredResources {
        amounts: parse_resources(text)?,
        has_gpus: list.is_ok_and(|list| list.names(GPUS)),
    })
}

/// Parses a resource list such as `cpus=8;mem=16Gi`.
pub(crate) fn parse_resources(text: &str) -> Result<Resources, String> {
    let list: ResourceList = text.parse().map_err(|e| format!("{e}"))?;
    list.exact().map_err(|problems| {
        let texts: Vec<_> = problems.iter().map(ToString::to_string).collect();
        texts.join("; ")
    })
}

/// Parses a size such as `10Mi`.
pub(super) fn parse_bytes(text: &str) -> Result<u64, String> {
    let amount: Milli = text.parse().map_err(|e| format!("{e}"))?;
    Ok(amount.floor())
}

/// Parses a log file size, which must be large enough for several lines.
pub(super) fn parse_log_file_size(text: &str) -> Result<u64, String> {
    match parse_bytes(text)? {
        0..4_096 => Err("must be at least 4Ki".to_owned()),
        size => Ok(size),
    }
}

pub(super) fn parse_attribute(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((name, value)) if !name.is_empty() => Ok((name.to_owned(), value.to_owned())),
        Some(_) | None => Err("expected NAME=VALUE, e.g. rack=r1".to_owned()),
    }
}

/// Parses a reservation such as `eng.web:cpus=2,mem=4Gi`.
pub(super) fn parse_reservation(text: &str) -> Result<Reserved, String> {
    let pair = text.split_once(':').filter(|(pool, _)| !pool.is_empty());
    let (pool, amounts) =
        pair.ok_or_else(|| "expected POOL:RESOURCES, e.g. eng.web:cpus=2,mem=4Gi".to_owned())?;
    let reserved = parse_resources(&amounts.replace(',', ";"))?;
    if !reserved.ports().is_empty() {
        return Err("ports cannot be reserved, only scalar resources".to_owned());
    }
    if reserved.is_zero() {
        return Err(format!(
            "specify the resources to reserve for pool {pool}, e.g. {pool}:cpus=2"
        ));
    }
    Ok(Reserved {
        pool: pool.to_owned(),
        resources: reserved.to_list(),
    })
}

/// Rejects reservations that exceed `--resources`.
pub(super) fn validate_reservations(
    reservations: &[Reserved],
    declared: Option<&DeclaredResources>,
) -> CliResult {
    let Some(declared) = declared else {
        return Ok(());
    };
    let mut remaining = declared.amounts.clone();
    for reservation in reservations {
        let wanted = reservation.resources.exact().unwrap_or_default();
        if let Err(shortfalls) = wanted.fits_in(&remaining) {
            let reasons: Vec<String> = shortfalls.iter().map(ToString::to_string).collect();
            let text = format!(
                "--reserve for pool {}: {}",
                reservation.pool,
                reasons.join("; ")
            );
            return Err(CliError::usage(text).hint("reserve less, or offer more with --resources"));
        }
        remaining = remaining.saturating_sub(&wanted);
    }
    Ok(())
}
