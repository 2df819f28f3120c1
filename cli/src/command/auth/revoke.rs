//! `stoa auth revoke`: revokes credentials before they expire.

use std::io::Read;
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use clap::ValueEnum;
use clap::builder::NonEmptyStringValueParser;
use kube::config::Kubeconfig;
use serde_json::{Value, json};
use stoa_apiserver::pki::{normalize_serial, serial_of_pem};
use stoa_manifests::codec;
use stoa_manifests::kinds::{API_VERSION, RevocationSpec};
use stoa_manifests::text;
use stoa_manifests::token::JoinToken;

use crate::cluster::CliRequest;
use crate::command::console::SESSIONS_PATH;
use crate::connect::ConnectionFlags;
use crate::exit::{CliError, CliResult};
use crate::header::ObjectIdentity;
use crate::name::TargetName;
use crate::output;

const PATH: &str = "/apis/stoa.dev/v1/revocations";

/// Flags of `auth revoke`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    what: RevokeTarget,
    /// Reason, recorded in the Revocation object
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    /// With --user, --agent or --joiners: revoke only credentials issued before this time [default:
    /// now]
    #[arg(long, value_name = "TIME", conflicts_with_all = ["certificate", "serial", "token_file"])]
    issued_before: Option<String>,
    #[command(flatten)]
    connect: ConnectionFlags,
}

#[derive(Debug, clap::Args)]
#[group(required = true, multiple = false)]
struct RevokeTarget {
    /// Revoke the certificate in this PEM file or kubeconfig
    #[arg(long, value_name = "FILE")]
    certificate: Option<PathBuf>,
    /// Revoke the certificate with this serial number, as printed by `openssl x509 -noout -serial`
    #[arg(long, value_name = "HEX", value_parser = parse_serial)]
    serial: Option<String>,
    /// Revoke the join token or service account token in this file; `-` reads standard input
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// End this console session, as listed by `stoa console --list`
    #[arg(long, value_name = "NAME", conflicts_with_all = ["reason", "issued_before"])]
    session: Option<TargetName>,
    /// Revoke all credentials issued to this user so far
    #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    user: Option<String>,
    /// Revoke all certificates issued to this agent so far
    #[arg(long, value_name = "NAME")]
    agent: Option<TargetName>,
    /// Revoke all join tokens issued for this role so far
    #[arg(long, value_name = "ROLE")]
    joiners: Option<RevokedJoinRole>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum RevokedJoinRole {
    Agent,
    Server,
}

/// Runs `auth revoke`.
pub(super) async fn run(args: Args, outer: &ConnectionFlags) -> CliResult {
    if let Some(name) = &args.what.session {
        let cluster = args.connect.or(outer).cluster().await?;
        let path = format!("{SESSIONS_PATH}/{}", name.segment());
        cluster.fetch(CliRequest::delete(path, &json!({}))).await?;
        return output::line(&format!("console session {name} ended"));
    }
    let mut spec = revocation_spec(&args.what)?;
    let mut spec_json = serde_json::to_value(&spec).unwrap_or_default();
    if let Some(time) = &args.issued_before {
        spec_json["issuedBefore"] = time.as_str().into();
    }
    if let Some(reason) = args.reason {
        spec_json["reason"] = reason.into();
    }
    let metadata = match (spec.serial.take(), spec.token.take()) {
        (Some(serial), _) => json!({"name": format!("certificate-{serial}")}),
        (_, Some(token)) => json!({"name": format!("token-{}", token.to_lowercase())}),
        (None, None) => json!({"generateName": "user-"}),
    };
    let object = json!({
        "apiVersion": API_VERSION, "kind": "Revocation", "metadata": metadata, "spec": spec_json,
    });
    let cluster = args.connect.or(outer).cluster().await?;
    let created = cluster.fetch(CliRequest::post(PATH, &object)).await?;
    let name = ObjectIdentity::of(&created).name;
    output::line(&format!("revocation/{name} created"))
}

fn revocation_spec(target: &RevokeTarget) -> CliResult<RevocationSpec> {
    let mut spec = RevocationSpec::default();
    if let Some(path) = &target.certificate {
        spec.serial = Some(certificate_serial(&read_text(path)?, path)?);
    } else if let Some(serial) = &target.serial {
        spec.serial = Some(serial.clone());
    } else if let Some(path) = &target.token_file {
        spec.token = Some(token_id(read_text(path)?.trim())?);
    } else if let Some(agent) = &target.agent {
        spec.user = Some(format!("stoa:agent:{agent}"));
    } else if let Some(role) = target.joiners {
        let role = match role {
            RevokedJoinRole::Agent => "agent",
            RevokedJoinRole::Server => "server",
        };
        spec.user = Some(format!("stoa:joiner:{role}"));
    } else {
        spec.user.clone_from(&target.user);
    }
    Ok(spec)
}

/// Refuses other letters, because dropping them would name another certificate.
fn parse_serial(text: &str) -> Result<String, &'static str> {
    let digits = text
        .trim()
        .trim_start_matches("serial=")
        .trim_start_matches("0x");
    let is_hex = digits
        .chars()
        .all(|c| c.is_ascii_hexdigit() || !c.is_alphanumeric());
    let serial = normalize_serial(digits);
    if is_hex && !serial.is_empty() {
        Ok(serial)
    } else {
        Err("expected a hexadecimal serial number, such as 3F2A1B")
    }
}

fn read_text(path: &Path) -> CliResult<String> {
    let unreadable = || CliError::new(format!("cannot read {}", path.display()));
    let mut bytes = Vec::new();
    let done = match path.to_str() {
        Some("-") => std::io::stdin().read_to_end(&mut bytes).map(|_| bytes),
        _ => std::fs::read(path),
    };
    let bytes = done.map_err(|e| unreadable().with_cause(e))?;
    let text = text::decode_lines(&bytes).map_err(|e| unreadable().with_cause(e))?;
    Ok(text.into_owned())
}

fn certificate_serial(text: &str, path: &Path) -> CliResult<String> {
    let no_certificate = || {
        CliError::new(format!("{} contains no certificate", path.display()))
            .hint("pass a PEM file, or a kubeconfig with client-certificate-data")
    };
    if let Ok(serial) = serial_of_pem(text) {
        return Ok(serial);
    }
    let kubeconfig = Kubeconfig::from_yaml(text).map_err(|e| no_certificate().with_cause(e))?;
    let users = kubeconfig.auth_infos.into_iter();
    let data = users.filter_map(|user| user.auth_info?.client_certificate_data);
    let pem = data.filter_map(|data| String::from_utf8(STANDARD.decode(data.trim()).ok()?).ok());
    let serials: Vec<String> = pem.filter_map(|pem| serial_of_pem(&pem).ok()).collect();
    match serials.as_slice() {
        [] => Err(no_certificate()),
        [one, others @ ..] if others.iter().all(|other| other == one) => Ok(one.clone()),
        _ => Err(
            CliError::new(format!("{} contains several certificates", path.display()))
                .hint("select one with --serial"),
        ),
    }
}

/// Returns the token's public ID: a join token's nonce, or a JWT's `jti`.
fn token_id(text: &str) -> CliResult<String> {
    if let Ok(join) = JoinToken::parse(text) {
        return Ok(join.nonce);
    }
    let claims = text.split('.').nth(1);
    let claims = claims.and_then(|claims| URL_SAFE_NO_PAD.decode(claims).ok());
    let claims: Value = claims
        .and_then(|claims| codec::from_slice(&claims).ok())
        .unwrap_or_default();
    claims["jti"].as_str().map(str::to_owned).ok_or_else(|| {
        CliError::new("this is neither a join token nor a service account token").hint(
            "to revoke a static token, remove its line from the token file; to revoke a bootstrap \
             token, delete its Secret",
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_are_identified_by_public_id() {
        let hex = "ab".repeat(32);
        let join = format!("stoa.agent.1700000000.0123456789abcdef.{hex}.{hex}");
        assert_eq!(token_id(&join).unwrap(), "0123456789abcdef");
        let claims = URL_SAFE_NO_PAD.encode(r#"{"jti":"j-1"}"#);
        assert_eq!(token_id(&format!("h.{claims}.s")).unwrap(), "j-1");
        for odd in ["", "a.b.c", "abcdef.0123456789abcdef", "h.e30.s"] {
            assert!(token_id(odd).is_err(), "{odd}");
        }
    }

    #[test]
    fn serial_is_taken_as_openssl_prints_it() {
        for text in ["serial=0A1B", "0a:1b", "0xa1b"] {
            assert_eq!(parse_serial(text).unwrap(), "a1b");
        }
    }

    #[test]
    fn serial_is_read_from_pem_or_kubeconfig() {
        let now_s = 1_800_000_000;
        let ca = stoa_apiserver::pki::ClusterCa::create(now_s).unwrap();
        let subject = stoa_apiserver::pki::CertSubject::Admin;
        let pair = ca.issue(&subject, &[], now_s).unwrap();
        let alone = certificate_serial(&pair.certificate, Path::new("f")).unwrap();
        assert_eq!(alone.len(), 28);
        let text = stoa_apiserver::pki::kubeconfig(&ca, &pair, "https://h:1");
        assert_eq!(certificate_serial(&text, Path::new("f")).unwrap(), alone);
        assert!(certificate_serial("nonsense", Path::new("f")).is_err());
    }
}
