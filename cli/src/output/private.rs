//! Makes the file behind standard output private before a command prints a credential into it. The shell
//! creates that file with the user's umask, which usually lets everybody read it.

use std::fs::{File, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;

use serde_json::Value;

use crate::exit::{CliError, CliResult};
use crate::stdio::output_file;

/// The permissions of the group and of others. The group's also bound those of an access control list.
const SHARED_BITS: u32 = 0o077;

/// Lets only its owner use the file behind standard output. Pipes, terminals and devices stay as they are.
///
/// # Errors
/// The file is another user's, or its file system has no modes.
pub(crate) fn make_private() -> CliResult {
    let restricted = output_file().and_then(|file| restrict(&file));
    restricted.map_err(|error| {
        CliError::new("the output has a credential, and its file cannot be made private")
            .with_cause(error)
            .hint("write to a file of your own, or add `| cat` before `>` to use this one as it is")
    })
}

/// Calls [`make_private`] if the object is a Secret, or a List with one.
pub(crate) fn make_private_for(object: &Value) -> CliResult {
    let items = object["items"].as_array().into_iter().flatten();
    if items.chain([object]).any(|item| item["kind"] == "Secret") {
        return make_private();
    }
    Ok(())
}

fn restrict(file: &File) -> io::Result<()> {
    let metadata = file.metadata()?;
    let mode = metadata.permissions().mode();
    if !metadata.is_file() || mode & SHARED_BITS == 0 {
        return Ok(());
    }
    file.set_permissions(Permissions::from_mode(mode & 0o700))?;
    // FAT and CIFS report success, and keep the mode of their mount.
    if file.metadata()?.permissions().mode() & SHARED_BITS != 0 {
        return Err(io::Error::other("its file system ignores modes"));
    }
    // With `>>`, somebody may rely on reading the file.
    if metadata.len() > 0 {
        super::note("The output has a credential, so only its owner can read the file now.");
    }
    Ok(())
}
