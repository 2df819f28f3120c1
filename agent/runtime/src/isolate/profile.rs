//! Parses seccomp profile files in the format of Docker, Podman and the kubelet.

use serde::Deserialize;
use stoa_manifests::codec;

use crate::confine::capability::bit;
use crate::confine::seccomp::{
    CONDITIONS_MAX, CasesByName, SeccompAction, SeccompFilter, SyscallArgCondition, SyscallCase,
};

/// A seccomp profile file. Fields that this release does not use are ignored.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct SeccompFile {
    default_action: String,
    #[serde(default)]
    default_errno_ret: Option<u16>,
    #[serde(default)]
    syscalls: Vec<SeccompFileRule>,
    architectures: Option<Vec<String>>,
    arch_map: Option<Vec<SeccompFileArchitecture>>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct SeccompFileArchitecture {
    architecture: String,
    sub_architectures: Option<Vec<String>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct SeccompFileRule {
    /// The name of a single syscall: the legacy form of `names`.
    #[serde(default)]
    name: Option<String>,
    #[serde(default)]
    names: Vec<String>,
    action: String,
    #[serde(default)]
    errno_ret: Option<u16>,
    #[serde(default)]
    args: Option<Vec<SeccompFileArg>>,
    #[serde(default)]
    includes: Option<SeccompFileCondition>,
    #[serde(default)]
    excludes: Option<SeccompFileCondition>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct SeccompFileArg {
    index: u8,
    value: u64,
    #[serde(default)]
    value_two: u64,
    op: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct SeccompFileCondition {
    caps: Option<Vec<String>>,
    arches: Option<Vec<String>>,
}

/// Parses a profile into the filter for a process with these capabilities.
///
/// # Errors
/// The profile is malformed or uses an unsupported feature.
pub(super) fn parse(text: &str, capabilities: u64) -> Result<SeccompFilter, String> {
    let file: SeccompFile = codec::from_str(text).map_err(|e| e.to_string())?;
    let mut profile = CasesByName::new();
    for rule in file.syscalls.iter().filter(|it| it.applies(capabilities)) {
        let case = rule.to_case()?;
        for name in rule.names.iter().chain(&rule.name) {
            profile.entry(name.as_str()).or_default().push(case.clone());
        }
    }
    for cases in profile.values_mut() {
        // Conditional cases come before the unconditional one.
        cases.sort_by_key(|case| case.checks.is_empty());
    }
    let otherwise = parse_action(&file.default_action, file.default_errno_ret)?;
    Ok(SeccompFilter::new(&profile, otherwise, file.allows_i386()))
}

impl SeccompFile {
    /// As under runc, a profile must list each further architecture.
    fn allows_i386(&self) -> bool {
        let mapped = self.arch_map.iter().flatten();
        let mapped = mapped.filter(|it| it.architecture == "SCMP_ARCH_X86_64");
        let lists = mapped
            .flat_map(|it| &it.sub_architectures)
            .chain(&self.architectures);
        lists.flatten().any(|name| name == "SCMP_ARCH_X86")
    }
}

impl SeccompFileRule {
    fn applies(&self, capabilities: u64) -> bool {
        let holds = |name: &String| bit(name).is_some_and(|bit| capabilities & bit != 0);
        let included = self.includes.as_ref().is_none_or(|only| {
            let mut caps = only.caps.iter().flatten();
            caps.all(holds)
                && only
                    .arches
                    .as_ref()
                    .is_none_or(|list| includes_native_arch(list))
        });
        let excluded = self.excludes.as_ref().is_some_and(|not| {
            let mut caps = not.caps.iter().flatten();
            caps.any(holds)
                || not
                    .arches
                    .as_ref()
                    .is_some_and(|list| includes_native_arch(list))
        });
        included && !excluded
    }

    fn to_case(&self) -> Result<SyscallCase, String> {
        let arguments = self.args.as_deref().unwrap_or_default();
        if arguments.len() > CONDITIONS_MAX {
            return Err(format!(
                "more than {CONDITIONS_MAX} conditions for {:?}",
                self.names
            ));
        }
        let checks: Result<Vec<SyscallArgCondition>, String> =
            arguments.iter().map(SeccompFileArg::to_condition).collect();
        Ok(SyscallCase {
            checks: checks?,
            verdict: parse_action(&self.action, self.errno_ret)?,
        })
    }
}

/// Whether the list contains Docker's name for this architecture.
fn includes_native_arch(arches: &[String]) -> bool {
    let here = match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    };
    arches.iter().any(|arch| arch == here)
}

impl SeccompFileArg {
    fn to_condition(&self) -> Result<SyscallArgCondition, String> {
        if self.index > 5 {
            return Err(format!("a call has no argument {}", self.index));
        }
        let equal = SyscallArgCondition::equal(self.index, self.value);
        match self.op.as_str() {
            "SCMP_CMP_EQ" => Ok(equal),
            "SCMP_CMP_NE" => Ok(SyscallArgCondition {
                is_equal: false,
                ..equal
            }),
            // Here `value` is the mask.
            "SCMP_CMP_MASKED_EQ" => Ok(SyscallArgCondition {
                mask: self.value,
                value: self.value_two,
                ..equal
            }),
            other => Err(format!(
                "{other} is not supported; SCMP_CMP_EQ, SCMP_CMP_NE and SCMP_CMP_MASKED_EQ are"
            )),
        }
    }
}

fn parse_action(action: &str, error: Option<u16>) -> Result<SeccompAction, String> {
    match action {
        "SCMP_ACT_ALLOW" => Ok(SeccompAction::Allow),
        "SCMP_ACT_LOG" => Ok(SeccompAction::Log),
        // The default errno is EPERM.
        "SCMP_ACT_ERRNO" => Ok(SeccompAction::Refuse(error.unwrap_or(1))),
        "SCMP_ACT_TRAP" => Ok(SeccompAction::Trap),
        "SCMP_ACT_KILL" | "SCMP_ACT_KILL_THREAD" | "SCMP_ACT_KILL_PROCESS" => {
            Ok(SeccompAction::Kill)
        }
        other => Err(format!("{other} is not supported")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::confine::syscalls::number;

    fn cases(text: &str, capabilities: u64, name: &str) -> Vec<SyscallCase> {
        let filter = parse(text, capabilities).unwrap();
        let wanted = number(name).unwrap();
        let call = filter.calls.into_iter().find(|call| call.number == wanted);
        call.map(|call| call.cases).unwrap_or_default()
    }

    #[test]
    fn profiles_are_interpreted_as_in_docker() {
        let text = r#"{"defaultAction": "SCMP_ACT_ERRNO", "defaultErrnoRet": 38, "archMap": [], "syscalls": [
            {"names": ["read", "no_such_call"], "action": "SCMP_ACT_ALLOW"},
            {"names": ["mount"], "action": "SCMP_ACT_ALLOW", "includes": {"caps": ["CAP_SYS_ADMIN"]}},
            {"names": ["clone"], "action": "SCMP_ACT_ERRNO"},
            {"names": ["clone"], "action": "SCMP_ACT_ALLOW", "excludes": {"arches": ["s390x"]},
             "args": [{"index": 0, "value": 12, "valueTwo": 4, "op": "SCMP_CMP_MASKED_EQ"}]}]}"#;
        let allow = vec![SyscallCase::always(SeccompAction::Allow)];
        assert_eq!(cases(text, 0, "read"), allow);
        assert_eq!(cases(text, 0, "mount"), []);
        assert_eq!(cases(text, bit("SYS_ADMIN").unwrap(), "mount"), allow);
        let masked = SyscallArgCondition {
            mask: 12,
            ..SyscallArgCondition::equal(0, 4)
        };
        let first = SyscallCase {
            checks: vec![masked],
            verdict: SeccompAction::Allow,
        };
        let wanted = [first, SyscallCase::always(SeccompAction::Refuse(1))];
        assert_eq!(cases(text, 0, "clone"), wanted);
        assert_eq!(parse(text, 0).unwrap().otherwise, SeccompAction::Refuse(38));
    }

    #[test]
    fn only_a_profile_that_lists_i386_has_rules_for_it() {
        for (field, is_listed) in [
            (r#""architectures": ["SCMP_ARCH_X86_64"]"#, false),
            (r#""architectures": ["SCMP_ARCH_X86"]"#, true),
            (
                r#""archMap": [{"architecture": "SCMP_ARCH_X86_64", "subArchitectures": null}]"#,
                false,
            ),
            (
                r#""archMap": [{"architecture": "SCMP_ARCH_X86_64", "subArchitectures": ["SCMP_ARCH_X86"]}]"#,
                true,
            ),
        ] {
            let text = format!(r#"{{"defaultAction": "SCMP_ACT_LOG", {field}}}"#);
            let has_rules = parse(&text, 0).unwrap().i386_calls.is_some();
            assert_eq!(
                has_rules,
                is_listed && cfg!(target_arch = "x86_64"),
                "{field}"
            );
        }
    }

    #[test]
    fn unsupported_profile_features_are_reported() {
        let rule = |rest: &str| {
            format!(
                r#"{{"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [{{"names": ["read"], {rest}}}]}}"#
            )
        };
        let argument = |index, op| {
            let args = format!(r#"[{{"index": {index}, "value": 1, "op": "{op}"}}]"#);
            rule(&format!(r#""action": "SCMP_ACT_ALLOW", "args": {args}"#))
        };
        for (text, words) in [
            ("{".to_owned(), "EOF"),
            (
                rule(r#""action": "SCMP_ACT_NOTIFY""#),
                "SCMP_ACT_NOTIFY is not",
            ),
            (argument(0, "SCMP_CMP_GT"), "SCMP_CMP_GT is not"),
            (argument(6, "SCMP_CMP_EQ"), "no argument 6"),
        ] {
            let refused = parse(&text, 0).unwrap_err();
            assert!(refused.contains(words), "{refused}");
        }
    }
}
