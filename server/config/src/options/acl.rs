//! The options for users, their limits and the audit log.

use std::path::PathBuf;

use nuthatch_acl::Options;

use super::{COUNT, Kind, works};
use crate::acl::PerUser;

settings! {
    /// The options for access control.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct AclSettings {
        /// A user name and its ACL rules. Repeat the option for each user.
        _users: () = works("user", Kind::Words, "").fixed().only_in_files();
        /// The file of users that startup and ACL LOAD read and ACL SAVE writes, relative to `dir`. Excludes `user`.
        pub file: Option<PathBuf> = works("aclfile", Kind::Text, "").fixed().in_dir();
        /// Whether new users may use all channels or none.
        pub(crate) all_channels: bool =
            works("acl-pubsub-default", Kind::Word(&["allchannels", "resetchannels"]), "resetchannels")
            => |word| word == "allchannels";
        /// How many entries ACL LOG keeps.
        pub log_max_len: usize = works("acllog-max-len", COUNT, "128");
        /// A command and its new name; an empty name disables it. Repeat the option for each command.
        _renames: () = works("rename-command", Kind::Words, "").fixed().only_in_files();
        /// How many connections a user may have to each node. `*` stands for every other user except `default`. 0: no
        /// limit.
        pub max_connections: PerUser = works("user-max-connections", Kind::PerUser, "").together();
        /// How many commands a user may send to each node per second, with `*` and 0 as above.
        pub max_rate: PerUser = works("user-max-commands-per-second", Kind::PerUser, "").together();
        /// Each user's share of a busy IO thread, with `*` as above. The least and default weight is 1. Empty:
        /// connections take turns, whatever their user.
        pub cpu_weights: PerUser = works("user-cpu-weight", Kind::PerUser, "").together();
        /// The database that a login selects for each user, with `*` as above.
        pub databases: PerUser = works("user-database", Kind::PerUser, "").together();
        /// The log of failed logins, denials and administrative commands, relative to `dir`. Empty: none.
        pub audit_logfile: Option<PathBuf> = works("audit-logfile", Kind::Text, "").only_restart().in_dir();
    }
    derived {
        /// How rules are interpreted.
        pub options: Options;
    }
}
