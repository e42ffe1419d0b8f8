//! Finds data files that this process may not use, as on a volume that belongs to another user.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use nuthatch_config::Settings;
use nuthatch_storage::follow_links;
use rustix::fs::{Access, AtFlags, CWD, accessat};
use rustix::io::Errno;
use rustix::process::{getegid, geteuid};

/// Fails, with the remedies, if the node would store data in a directory that it cannot write.
pub(crate) fn check_directories(settings: &Settings) -> Result<(), String> {
    if settings.proxy.only {
        return Ok(());
    }
    let dump = follow_links(&settings.dump_path());
    let log = settings.append_log_path();
    let mut directories = Vec::new();
    if settings.cluster.enabled {
        directories.push(settings.dir.as_path());
    }
    // Loading a snapshot turns the default save points on.
    if !settings.save_points.is_empty() || (!settings.persistence.has_save_setting && dump.exists()) {
        directories.extend(dump.parent());
    }
    if settings.persistence.appendonly {
        directories.push(if log.exists() { &log } else { &settings.dir });
    }
    for directory in directories {
        if let Some(remedy) = remedy(directory, Access::WRITE_OK | Access::EXEC_OK) {
            // A cluster node always stores its identity.
            let alternative = if settings.cluster.enabled {
                ""
            } else {
                ". To store nothing, set `save \"\"` and `appendonly no`"
            };
            let directory = directory.display();
            return Err(format!("the data directory {directory} is not writable: {remedy}{alternative}"));
        }
    }
    Ok(())
}

/// Why the process lacks that access, and how to grant it. `None` unless permissions are the cause.
pub(super) fn remedy(path: &Path, access: Access) -> Option<String> {
    match accessat(CWD, path, access, AtFlags::EACCESS).err()? {
        Errno::ROFS => return Some("its file system is read-only; mount a writable volume there".to_owned()),
        Errno::ACCESS => {}
        _ => return None,
    }
    // A directory above the file may be what denies the access.
    let (path, metadata) = path.ancestors().find_map(|path| Some((path, fs::metadata(path).ok()?)))?;
    let user = geteuid().as_raw();
    let group = getegid().as_raw();
    let owner = metadata.uid();
    let shown = path.display();
    if owner == user {
        return Some(format!("the mode of {shown} denies its owner access; change it with `chmod u+rwX`"));
    }
    // No command to paste: `dir` defaults to the working directory, which may be a system's.
    Some(format!(
        "{shown} belongs to user {owner}, and the node runs as user {user}; chown the data to {user}:{group}, \
         run the node as user {owner}, or choose another `dir`"
    ))
}
