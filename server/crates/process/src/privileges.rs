//! Giving up root, as memcached does with `-u`.

use std::fs;

use rustix::process::{Gid, Uid, geteuid};
use rustix::thread::{set_thread_gid, set_thread_groups, set_thread_uid};

/// The user and group ID of `nobody`.
const NOBODY: u32 = 65_534;

/// Makes a process of root run as `user`. It must not have started any thread yet. Returns a warning
/// if it runs as another user instead.
///
/// # Errors
/// If it would keep root's privileges.
pub fn run_as(user: &str) -> Result<Option<String>, String> {
    // The root of such a user namespace has no privileges on the host, and no other user to become.
    let is_confined =
        fs::read_to_string("/proc/self/setgroups").is_ok_and(|it| it.trim() == "deny");
    if !geteuid().is_root() || is_confined {
        return Ok(None);
    }
    // A static binary cannot use the other sources of `nsswitch.conf`.
    let found = ids_of(user, &fs::read_to_string("/etc/passwd").unwrap_or_default());
    let (uid, gid) = found.unwrap_or((NOBODY, NOBODY));
    if uid != 0 {
        set_thread_groups(&[])
            .and_then(|()| set_thread_gid(Gid::from_raw(gid)))
            .and_then(|()| set_thread_uid(Uid::from_raw(uid)))
            .map_err(|error| format!("-u {user}: {error}: start the node as that user"))?;
    }
    Ok(found
        .is_none()
        .then(|| format!("-u {user}: not in /etc/passwd, so the node runs as nobody")))
}

/// The user and group ID of `user` in the text of `/etc/passwd`.
fn ids_of(user: &str, passwd: &str) -> Option<(u32, u32)> {
    let line = passwd.lines().find(|line| line.split(':').next() == Some(user))?;
    let mut ids = line.split(':').skip(2).map(|id| id.parse().ok().filter(|id| *id != u32::MAX));
    Some((ids.next()??, ids.next()??))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_are_found_by_their_whole_name() {
        let passwd = "memcached:x:1:2::/:/bin/false\nmemcache:x:3:4::/:/bin/false\n";
        assert_eq!(ids_of("memcache", passwd), Some((3, 4)));
        assert_eq!(ids_of("mem", passwd), None);
    }
}
