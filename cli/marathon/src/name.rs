//! Marathon's ids, and the names of objects. Different ids get different names.

use crate::field::SourceField;

/// The limit for a CronJob, which also leaves space for the suffixes of a Deployment's Pods.
const NAME_MAX: usize = 52;

/// An absolute id such as `/shop/web`, as its segments.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct MarathonId(Vec<String>);

impl MarathonId {
    /// Reads an id, which may be relative to this one.
    pub(crate) fn resolve(&self, field: &SourceField<'_>) -> Self {
        let text = field.text().unwrap_or_default();
        let mut segments = if text.starts_with('/') {
            Vec::new()
        } else {
            self.0.clone()
        };
        let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || "-.".contains(c);
        for segment in text.split('/') {
            match segment {
                "" | "." => {}
                ".." => drop(segments.pop()),
                _ if segment.chars().all(is_allowed) => segments.push(segment.to_owned()),
                _ => {
                    field.error(format!(
                        "{text:?} is not an id: use lower-case letters, digits, '-', '.' and '/'"
                    ));
                    segments.push("invalid".to_owned());
                }
            }
        }
        Self(segments)
    }

    pub(crate) fn is_root(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns true if this is `group`, or lies in it.
    pub(crate) fn is_in(&self, group: &Self) -> bool {
        self.0.starts_with(&group.0)
    }

    /// Returns the name of the app's objects: `shop--web` for `/shop/web`.
    pub(crate) fn name(&self) -> String {
        path_name(&self.0.join("/"))
    }

    /// Returns the app's name in Mesos-DNS, without `.mesos`: `web-shop.marathon`.
    pub(crate) fn mesos_dns_name(&self) -> Option<String> {
        let reversed: Vec<&str> = self.0.iter().rev().map(String::as_str).collect();
        stoa_manifests::mesos_dns::task_name(&reversed.join("."), "marathon")
    }

    /// Returns how the ids of the app's tasks start: `shop_web`.
    pub(crate) fn task_prefix(&self) -> String {
        self.0.join("_")
    }
}

impl std::fmt::Display for MarathonId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "/{}", self.0.join("/"))
    }
}

/// Returns a name that is valid for any kind. `/` becomes `--`. If more must change, the name ends in
/// a hash of the path.
pub(crate) fn path_name(path: &str) -> String {
    let path = path.trim_matches('/');
    let name = path.replace('/', "--");
    let is_ambiguous = ["--", "-/", "/-"].iter().any(|part| path.contains(part));
    if !is_ambiguous
        && name.len() <= NAME_MAX
        && stoa_manifests::names::dns1035_label(&name).is_none()
    {
        return name;
    }
    let mut start = hyphenated(&name);
    if !start.starts_with(|c: char| c.is_ascii_lowercase()) {
        start.insert_str(0, "x-");
    }
    start.truncate(NAME_MAX - 9);
    // FNV-1a, which is the same in every release.
    let bytes = path.bytes();
    let hash = bytes.fold(0x811c_9dc5_u32, |hash, byte| {
        (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193)
    });
    format!("{}-{hash:08x}", start.trim_end_matches('-'))
}

/// Returns the letters and digits of a text in lower case, with one `-` for all that is between.
pub(crate) fn hyphenated(text: &str) -> String {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric());
    let words: Vec<_> = words.filter(|word| !word.is_empty()).collect();
    words.join("-").to_ascii_lowercase()
}
