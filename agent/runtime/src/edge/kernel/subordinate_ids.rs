//! Gives a new user namespace its IDs: the user's own as root, and its subordinate IDs from 1 on.

use std::fs;
use std::io::{self, ErrorKind, Write};
use std::ops::Range;
use std::process::{self, Command};

use nix::unistd::{Uid, User};
use rustix::process::{WaitOptions, waitpid};
use rustix::thread::UnshareFlags;

use super::fork::SingleThreaded;
use super::{id_map, raw};

/// The IDs that a user of the host may map.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SubordinateIds {
    /// The user's UID and GID.
    own: (u32, u32),
    /// Its first range in `/etc/subuid`.
    pub users: Option<Range<u32>>,
    groups: Option<Range<u32>>,
}

impl SubordinateIds {
    /// Reads the ranges of the user with this UID and GID.
    #[must_use]
    pub fn of(own: (u32, u32)) -> Self {
        let account = User::from_uid(Uid::from_raw(own.0)).ok().flatten();
        let names = [
            own.0.to_string(),
            account.map(|it| it.name).unwrap_or_default(),
        ];
        let range = |file| first_range(&fs::read_to_string(file).ok()?, &names);
        Self {
            own,
            users: range("/etc/subuid"),
            groups: range("/etc/subgid"),
        }
    }

    /// Writes the maps of the process `pid`. `command` prepares a program to run as the user. Returns
    /// what the host must change if the namespace has got only the user's own ID.
    pub fn write_maps(
        &self,
        pid: u32,
        command: impl Fn(&str) -> Command,
    ) -> io::Result<Option<String>> {
        let (uid, gid) = self.own;
        let map = |program: &str, own: u32, ids: &Range<u32>| {
            let numbers = [pid, 0, own, 1, 1, ids.start, ids.end - ids.start];
            let output = command(program)
                .args(numbers.map(|it| it.to_string()))
                .output()?;
            let said = String::from_utf8_lossy(&output.stderr);
            let succeeded = output.status.success().then_some(());
            succeeded.ok_or_else(|| io::Error::other(said.trim().to_owned()))
        };
        let remedy = match (&self.users, &self.groups) {
            (Some(users), Some(groups)) => match map("newuidmap", uid, users) {
                Ok(()) => return map("newgidmap", gid, groups).map(|()| None),
                Err(error) if error.kind() == ErrorKind::NotFound => {
                    "install newuidmap (the package uidmap)".to_owned()
                }
                Err(error) => format!("correct this: {error}"),
            },
            (None, _) | (_, None) => "give this user ranges in /etc/subuid and /etc/subgid, and \
                                      install newuidmap (the package uidmap)"
                .to_owned(),
        };
        map_one(&pid.to_string(), (0, 0), self.own).map(|()| Some(remedy))
    }
}

/// Maps one UID and GID in the new user namespace of `/proc/PROCESS`, which needs no privilege.
pub(crate) fn map_one(process: &str, inside: (u32, u32), outside: (u32, u32)) -> io::Result<()> {
    let write = |file, text: String| fs::write(format!("/proc/{process}/{file}"), text);
    write("setgroups", "deny".to_owned())?;
    write("gid_map", format!("{} {} 1", inside.1, outside.1))?;
    write("uid_map", format!("{} {} 1", inside.0, outside.0))
}

/// Moves root of a namespace with the maps of [`SubordinateIds::write_maps`] into a namespace of its
/// own, in which `uid` and `gid` have changed places with 0.
pub(crate) fn enter_swapped(uid: u32, gid: u32) -> io::Result<()> {
    let maps = [("uid_map", uid), ("gid_map", gid)];
    enter_mapped(maps.map(|(file, id)| (file, swapped_map(id, id_map::count(file)))))
}

/// Moves root into a namespace of its own, in which every ID stays what it is.
pub(crate) fn enter_unchanged() -> io::Result<()> {
    enter_mapped(["uid_map", "gid_map"].map(|file| (file, id_map::unchanged(file))))
}

fn enter_mapped(maps: [(&str, String); 2]) -> io::Result<()> {
    let own = fs::read_link("/proc/self")?;
    let maps = maps.map(|(file, map)| (format!("/proc/{}/{file}", own.display()), map));
    let (mut is_unshared, unshared) = io::pipe()?;
    // Only a process that stays in the outer namespace may write more than one ID.
    let Some(child) = SingleThreaded::check()?.fork()? else {
        drop(unshared);
        let _either_way = io::copy(&mut is_unshared, &mut io::sink());
        let written = maps.iter().try_for_each(|(path, map)| {
            let mut file = fs::File::options().write(true).open(path)?;
            file.write_all(map.as_bytes())
        });
        process::exit(written.err().and_then(|e| e.raw_os_error()).unwrap_or(0));
    };
    let entered = raw::unshare_namespaces(UnshareFlags::NEWUSER);
    drop(unshared);
    let ended = waitpid(Some(child), WaitOptions::empty())?;
    entered?;
    match ended.and_then(|(_, status)| status.exit_status()) {
        Some(errno @ 1..) => Err(io::Error::from_raw_os_error(errno)),
        Some(_) | None => Ok(()),
    }
}

/// Returns the map of `count` IDs in which `id` and 0 have changed places.
fn swapped_map(id: u32, count: u32) -> String {
    let above = id.saturating_add(1);
    let extents = [
        (id, 0, 1),
        (0, id, u32::from(0 < id && id < count)),
        (1, 1, id.min(count).saturating_sub(1)),
        (above, above, count.saturating_sub(above)),
    ];
    let used = extents.into_iter().filter(|(.., length)| *length > 0);
    used.map(|(inside, outside, length)| format!("{inside} {outside} {length}\n"))
        .collect()
}

fn first_range(file: &str, names: &[String]) -> Option<Range<u32>> {
    file.lines().find_map(|line| {
        let mut fields = line.trim().split(':');
        fields
            .next()
            .filter(|name| names.iter().any(|own| own == name))?;
        let start: u32 = fields.next()?.parse().ok()?;
        let count: u32 = fields.next()?.parse().ok()?;
        Some(start..start.checked_add(count)?).filter(|ids| !ids.is_empty())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_changes_places_with_root() {
        assert_eq!(swapped_map(5, 10), "5 0 1\n0 5 1\n1 1 4\n6 6 4\n");
        assert_eq!(swapped_map(0, 10), "0 0 1\n1 1 9\n");
        assert_eq!(swapped_map(70, 10), "70 0 1\n1 1 9\n");
    }

    #[test]
    fn the_first_valid_range_of_the_user_is_taken() {
        let file =
            "# ann:1:2\nanna:5:5\nann:x:1\nann:9:0\nann:4294967295:2\n1000:200:10\r\nann:300:10\n";
        let names = ["1000".to_owned(), "ann".to_owned()];
        assert_eq!(first_range(file, &names), Some(200..210));
        assert_eq!(first_range(file, &names[1..]), Some(300..310));
        assert_eq!(first_range("", &names), None);
    }
}
