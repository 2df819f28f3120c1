//! Looks up users and groups in `/etc/passwd` and `/etc/group`.

/// A resolved user: uid, gid and home.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResolvedUser {
    /// The user ID.
    pub uid: u32,
    /// The primary group's ID.
    pub gid: u32,
    /// The supplementary groups that list the user.
    pub groups: Vec<u32>,
    /// The home directory. `None` for a uid that has no entry in `/etc/passwd`.
    pub(crate) home: Option<String>,
}

/// Resolves `user` or `user:group`, by name or number, as Docker does. A numeric ID needs no entry
/// in `/etc/passwd` or `/etc/group`. An explicit group disables supplementary groups.
///
/// # Errors
/// A user or group name has no entry in those files.
pub fn find(wanted: &str, passwd: &str, group: &str) -> Result<ResolvedUser, String> {
    let (user, wanted_group) = match wanted.split_once(':') {
        Some((user, group)) => (user, Some(group).filter(|group| !group.is_empty())),
        None => (wanted, None),
    };
    let user = if user.is_empty() { "0" } else { user };
    let number = user
        .parse::<u32>()
        .ok()
        .filter(|number| *number != INVALID_ID);
    let line = entries(passwd).find(|line| {
        let is_named = line.first() == Some(&user);
        is_named || (number.is_some() && id_field(line, 2) == number)
    });
    let missing = || format!("there is no user {user:?} in the /etc/passwd that it would see");
    let known = line.as_ref().and_then(|line| id_field(line, 2));
    let user_id = known.or(number).ok_or_else(missing)?;
    let own_group = line.as_ref().and_then(|line| id_field(line, 3));
    let name = line.as_ref().and_then(|line| line.first().copied());
    let home = line.as_ref().and_then(|line| line.get(5).copied());
    let (group_id, groups) = match wanted_group {
        Some(wanted) => (resolve_group(wanted, group)?, vec![]),
        None => (own_group.unwrap_or(0), supplementary_groups(name, group)),
    };
    Ok(ResolvedUser {
        uid: user_id,
        gid: group_id,
        groups,
        home: home.filter(|home| !home.is_empty()).map(str::to_owned),
    })
}

/// The ID -1, which means "no change" to the kernel and so is not a valid ID.
const INVALID_ID: u32 = u32::MAX;

fn entries(text: &str) -> impl Iterator<Item = Vec<&str>> {
    text.lines().map(|line| line.split(':').collect())
}

fn id_field(line: &[&str], index: usize) -> Option<u32> {
    let number = line.get(index)?.parse::<u32>().ok();
    number.filter(|number| *number != INVALID_ID)
}

fn resolve_group(wanted: &str, group: &str) -> Result<u32, String> {
    let found = entries(group).find(|line| line.first() == Some(&wanted));
    let found = found.and_then(|line| id_field(&line, 2));
    let missing = || format!("there is no group {wanted:?} in the /etc/group that it would see");
    let number = || {
        wanted
            .parse::<u32>()
            .ok()
            .filter(|number| *number != INVALID_ID)
    };
    found.or_else(number).ok_or_else(missing)
}

fn supplementary_groups(user: Option<&str>, group: &str) -> Vec<u32> {
    let Some(user) = user else {
        return vec![];
    };
    let lists = |line: &Vec<&str>| {
        let members = line.get(3).copied().unwrap_or_default();
        members.split(',').any(|member| member == user)
    };
    let listing = entries(group).filter(lists);
    listing.filter_map(|line| id_field(&line, 2)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const PASSWD: &str =
        "root:x:0:0:root:/root:/bin/sh\nbroken\nweb:x:33:34:www:/srv:/bin/false\n7:x:9:9::/:\n";
    const GROUP: &str = "root:x:0:\nweb:x:34:\nlogs:x:50:web,other\nmail:x:51:other\n";

    /// Each case: the task's user string, then the expected uid, gid, supplementary groups and
    /// home.
    type AccountCase<'a> = (&'a str, u32, u32, &'a [u32], Option<&'a str>);

    #[test]
    fn users_are_resolved_as_in_docker() {
        let table: [AccountCase<'_>; 9] = [
            ("", 0, 0, &[], Some("/root")),
            ("root", 0, 0, &[], Some("/root")),
            ("web", 33, 34, &[50], Some("/srv")),
            ("33", 33, 34, &[50], Some("/srv")),
            ("web:logs", 33, 50, &[], Some("/srv")),
            ("web:7000", 33, 7_000, &[], Some("/srv")),
            ("1000", 1_000, 0, &[], None),
            ("1000:1000", 1_000, 1_000, &[], None),
            ("web:", 33, 34, &[50], Some("/srv")),
        ];
        for (wanted, uid, gid, groups, home) in table {
            let account = ResolvedUser {
                uid,
                gid,
                groups: groups.to_vec(),
                home: home.map(str::to_owned),
            };
            assert_eq!(find(wanted, PASSWD, GROUP), Ok(account), "{wanted}");
        }
        for (wanted, word) in [
            ("nobody", "user \"nobody\""),
            ("web:x", "group \"x\""),
            ("4294967295", "user \"4294967295\""),
            ("-1", "user \"-1\""),
        ] {
            let refused = find(wanted, PASSWD, GROUP).unwrap_err();
            assert!(refused.contains(word), "{refused}");
        }
        assert_eq!(
            find("12", "", "").unwrap().uid,
            12,
            "an image without these files"
        );
    }
}
