//! A proxy-only node checks its clients' logins and commands itself, so it takes over a member's local users and renames.

use std::sync::Arc;

use nuthatch_acl::{Renames, User, file};
use nuthatch_proto::rpc::{AccessResponse, RenamedCommand};

use super::Users;

/// Which definition of a user applies. The node's own may have other passwords or fewer permissions, but opens nothing: the
/// members check their own rules for what it forwards.
pub(super) fn prevailing<'a>(
    own: Option<&'a Arc<User>>,
    of_members: Option<&'a Arc<User>>,
) -> Option<&'a Arc<User>> {
    match (own, of_members) {
        (Some(own), Some(of_members)) => {
            let would_open = own.is_enabled()
                && (!of_members.is_enabled() || (own.is_nopass() && !of_members.is_nopass()));
            let is_built_in = own.is_enabled() && own.is_nopass() && own.is_unrestricted();
            Some(if would_open || is_built_in { of_members } else { own })
        }
        (own, of_members) => own.or(of_members),
    }
}

impl Users {
    /// This member's local users and renames, unless the caller has them from that revision.
    pub(crate) fn access(&self, known: u64) -> AccessResponse {
        let table = self.table.lock();
        if table.revision == known {
            return AccessResponse { revision: known, ..AccessResponse::default() };
        }
        let renames = table.own_renames.lines().iter().cloned().map(|(old, new)| RenamedCommand { old, new });
        let users = file::lines(&table.local).map(|line| line + "\n").collect();
        AccessResponse { revision: table.revision, users, renames: renames.collect() }
    }

    /// Applies a member's answer.
    pub(crate) fn follow_member(&self, access: &AccessResponse) -> Result<(), String> {
        let mut table = self.table.lock();
        let users = file::parse(access.users.as_bytes(), table.options)
            .map_err(|_| "this release cannot read the members' users; upgrade the node")?;
        let former = table.of_members.replace(users.clone()).unwrap_or_default();
        for name in former.keys().chain(users.keys()) {
            table.install_local(name);
        }
        let mut renames = Renames::default();
        let of_members = access.renames.iter().map(|RenamedCommand { old, new }| (old, new));
        let own = table
            .own_renames
            .lines()
            .iter()
            .filter(|(old, _)| !access.renames.iter().any(|line| line.old.eq_ignore_ascii_case(old)));
        for (old, new) in of_members.chain(own.map(|(old, new)| (old, new))) {
            let _ = renames.rename(old, new);
        }
        self.renames.store(Arc::new(renames));
        Ok(())
    }
}
