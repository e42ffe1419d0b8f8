//! The released functions that take the released command types.

use std::iter;

use nuthatch_proto::command_table::{Acl, CommandSpec, Handler, commands};
use nuthatch_proto::internal::released_commands::current_spec;
use nuthatch_proto::resp::Args;

use crate::{Denial, Dialect, User, Violation, internal};

/// The commands and subcommands of a category.
pub fn commands_in(category: Acl) -> impl Iterator<Item = &'static CommandSpec> {
    let rows = commands().iter().flat_map(|spec| iter::once(spec).chain(spec.subcommands));
    rows.filter(move |spec| spec.handler != Handler::Container && spec.categories().contains(category))
}

/// The name of a command in rules and errors: `get`, `client|list`.
pub fn full_name(spec: &CommandSpec) -> String {
    internal::full_name(&current_spec(spec))
}

impl User {
    /// Checks a request in database 0. `spec` is the subcommand's, if there is one.
    #[inline]
    pub fn check(&self, spec: &CommandSpec, args: Args<'_>) -> Result<(), Denial> {
        internal::check(self, &current_spec(spec), args)
    }

    /// Checks a request of a connection that has selected `db`.
    #[inline]
    pub fn check_in(&self, db: usize, spec: &CommandSpec, args: Args<'_>) -> Result<(), Violation> {
        internal::check_in(self, db, &current_spec(spec), args)
    }

    /// Whether it has read access to all keys that a request names, whoever may run that request.
    pub fn may_read_keys_of(&self, spec: &CommandSpec, args: Args<'_>) -> bool {
        internal::may_read_keys_of(self, &current_spec(spec), args)
    }
}

impl Denial {
    /// The name of the command, key or channel.
    pub fn object(self, spec: &CommandSpec, args: Args<'_>) -> String {
        internal::denied_object(Violation::Other(self), &current_spec(spec), args)
    }

    /// What the denied client is told.
    pub fn message(self, user: &str, spec: &CommandSpec, dialect: Dialect) -> String {
        Violation::Other(self).message(user, spec, dialect)
    }

    /// The reply of ACL DRYRUN.
    pub fn explain(self, user: &str, spec: &CommandSpec, args: Args<'_>, dialect: Dialect) -> String {
        internal::explain_denial(Violation::Other(self), user, &current_spec(spec), args, dialect)
    }
}

impl Violation {
    /// Like [`Denial::object`].
    pub fn object(self, spec: &CommandSpec, args: Args<'_>) -> String {
        internal::denied_object(self, &current_spec(spec), args)
    }

    /// Like [`Denial::message`].
    pub fn message(self, user: &str, spec: &CommandSpec, dialect: Dialect) -> String {
        internal::denial_message(self, user, &current_spec(spec), Args::new(&[], &[]), dialect)
    }

    /// Like [`Denial::explain`].
    pub fn explain(self, user: &str, spec: &CommandSpec, args: Args<'_>, dialect: Dialect) -> String {
        internal::explain_denial(self, user, &current_spec(spec), args, dialect)
    }
}

#[cfg(test)]
mod tests {
    use nuthatch_proto::command_table::lookup;
    use nuthatch_proto::resp::args::OwnedArgs;

    use super::*;
    use crate::Options;

    #[test]
    fn rows_that_share_a_released_handler_have_their_own_permissions_and_names() {
        let user = User::parse(b"+json.get ~*", Options::default()).unwrap();
        let allowed = ["json.get", "json.del", "pfdebug"].map(|name| {
            let args: OwnedArgs = [name, "k", "$"].iter().collect();
            user.check(lookup(name.as_bytes()).unwrap(), args.as_args()).is_ok()
        });
        assert_eq!(allowed, [true, false, false]);
        assert!(commands_in(Acl::JSON).any(|spec| full_name(spec) == "json.debug|help"));
    }
}
