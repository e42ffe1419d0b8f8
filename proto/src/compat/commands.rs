//! The released command table, derived from the current one on first use.
//!
//! It has the commands of release 0.1.2. Later commands have no released handler and are left out, so a new row needs no
//! change here.

pub(crate) mod convert;
mod enums;

use std::sync::LazyLock;

use self::convert::{SHARED_SHIFT, current_spec, released_spec};
pub use self::enums::{
    DataCommand, Group, Handler, KeyspaceCommand, NodeCommand, ScriptCommand, TransactionCommand,
};
use crate::commands::{
    self as current, Acl, Deprecation, Flags, KeyError, KeyFlags, KeyPositions, KeySpec, Module,
};
use crate::resp::{Args, ReplyWriter};

/// A command: one row of the table.
#[derive(Debug, Clone, Copy)]
pub struct CommandSpec {
    /// Its name, lower case; a subcommand's without its container's.
    pub name: &'static str,
    /// Who runs it.
    pub handler: Handler,
    /// How many arguments it takes, names included; at least so many if negative.
    pub arity: i8,
    /// Its flags.
    pub flags: Flags,
    /// Its ACL categories.
    pub acl: Acl,
    /// Where its keys stand.
    pub keys: &'static [KeySpec],
    /// The Redis version that brought it.
    pub since: &'static str,
    /// What later versions changed: the version, and what it brought.
    pub history: &'static [(&'static str, &'static str)],
    /// Whether and why it is not to be used any more.
    pub deprecated: Option<Deprecation>,
    /// Its group.
    pub group: Group,
    /// Its cost.
    pub complexity: &'static str,
    /// What it does, in a sentence.
    pub summary: &'static str,
    /// Hints for clients ("Command tips").
    pub tips: &'static [&'static str],
    /// Its arguments after the name, as the documentation writes them: `key value [NX | XX] [EX seconds]`.
    pub syntax: &'static str,
    /// Its subcommands, if it is a container.
    pub subcommands: &'static [Self],
}

impl CommandSpec {
    /// A number below [`Handler::INDEXES`] that is unique among commands and subcommands. Containers share one. Not stable
    /// between releases.
    #[inline]
    pub fn index(&self) -> u16 {
        match self.flags.bits() >> SHARED_SHIFT {
            0 => self.handler.index(),
            number => 256 + number as u16,
        }
    }

    /// Whether a request of that many arguments, names included, has the right number of them.
    #[inline]
    pub fn arity_ok(&self, len: usize) -> bool {
        current_spec(self).arity_ok(len)
    }

    /// The subcommand of that name, in any case.
    pub fn subcommand(&self, name: &[u8]) -> Option<&'static Self> {
        self.subcommands.iter().find(|sub| sub.name.as_bytes().eq_ignore_ascii_case(name))
    }

    /// Where the first key stands, if it always stands there and every request has it: all that routing needs of a
    /// command with one key. The arity must have been checked.
    #[inline]
    pub fn first_key(&self) -> Option<usize> {
        current_spec(self).first_key()
    }

    /// Whether the first key is the only one.
    #[inline]
    pub fn has_one_key(&self) -> bool {
        current_spec(self).has_one_key()
    }

    /// All its ACL categories, those that its flags imply included.
    pub fn categories(&self) -> Acl {
        current_spec(self).categories()
    }

    /// The module that the command belongs to.
    #[inline]
    pub fn module(&self) -> Option<&'static Module> {
        let acl = self.subcommands.iter().fold(self.acl, |all, sub| all | sub.acl);
        current_spec(&Self { acl, ..*self }).module()
    }
}

/// All commands in the order of their names; subcommands stand under their containers.
pub fn commands() -> &'static [CommandSpec] {
    static ROWS: LazyLock<Vec<CommandSpec>> =
        LazyLock::new(|| current::commands().iter().filter_map(released_spec).collect());
    &ROWS
}

/// The released row for each position in the current table.
static BY_POSITION: LazyLock<Vec<Option<&CommandSpec>>> = LazyLock::new(|| {
    let mut released = commands().iter().peekable();
    current::commands().iter().map(|spec| released.next_if(|row| row.name == spec.name)).collect()
});

/// The command of that name, in any case.
#[inline]
pub fn lookup(name: &[u8]) -> Option<&'static CommandSpec> {
    BY_POSITION[current::position(name)?]
}

/// The positions of a command's keys among `args`, of which the first is the command's name (and the second the
/// subcommand's, if `spec` is one).
pub fn keys<'a>(spec: &CommandSpec, args: Args<'a>) -> Result<KeyPositions<'a>, KeyError> {
    current::keys(&current_spec(spec), args)
}

/// What this request does to its key, where the specification says that it depends.
pub fn actual_flags(spec: &CommandSpec, flags: KeyFlags, request: Args<'_>) -> KeyFlags {
    current::actual_flags(&current_spec(spec), flags, request)
}

/// A container's HELP: its subcommands, each with its syntax and what it does.
pub fn help(container: &CommandSpec, reply: &mut ReplyWriter<'_>) {
    let subcommands: Vec<_> = container.subcommands.iter().map(current_spec).collect();
    current::reply::write_help(&current_spec(container), &subcommands, reply);
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::convert::{current_data, released_data};
    use super::*;
    use crate::resp::args::OwnedArgs;

    fn row(name: &str) -> &'static CommandSpec {
        match name.split_once(' ') {
            Some((container, name)) => row(container).subcommand(name.as_bytes()).unwrap(),
            None => lookup(name.as_bytes()).unwrap(),
        }
    }

    #[test]
    fn rows_keep_their_released_handlers_and_indexes() {
        for (name, handler, index) in [
            ("GET", Handler::Data(DataCommand::Get), 11),
            ("XCFGSET", Handler::Data(DataCommand::XSetId), 257),
            ("CLUSTER STANDBY", Handler::Node(NodeCommand::ClusterRecover), 263),
            ("JSON.SET", Handler::Data(DataCommand::PfDebug), 299),
            ("JSON.DEBUG HELP", Handler::Node(NodeCommand::ObjectHelp), 304),
        ] {
            assert_eq!((row(name).handler, row(name).index()), (handler, index), "{name}");
        }
        assert_eq!(row("BF.ADD").group, Group::Generic);
        assert_eq!(row("JSON.DEBUG").module().map(|module| module.name), Some("ReJSON"));
    }

    #[test]
    fn the_table_has_exactly_the_released_commands() {
        let rows = commands().iter().flat_map(|spec| spec.subcommands.iter().chain([spec]));
        assert_eq!(rows.map(CommandSpec::index).collect::<BTreeSet<_>>().len(), 439);
        assert!(commands().iter().all(|spec| std::ptr::eq(spec, row(spec.name))));
        assert!(lookup(b"JSON.NUMPOWBY").is_none());
    }

    #[test]
    fn every_command_converts_back_to_itself() {
        for top in current::commands() {
            for spec in top.subcommands.iter().chain([top]) {
                if let Some(released) = released_spec(spec) {
                    assert_eq!(current_spec(&released).handler, spec.handler);
                }
                if let current::Handler::Data(command) = spec.handler {
                    let args: OwnedArgs = [top.name, spec.name].iter().collect();
                    assert_eq!(current_data(released_data(command), args.as_args()), command);
                }
            }
        }
    }

    #[test]
    fn a_name_selects_only_among_the_commands_of_one_handler() {
        let args: OwnedArgs = ["JSON.GET", "k"].iter().collect();
        assert_eq!(current_data(DataCommand::XSetId, args.as_args()), current::DataCommand::XSetId);
    }

    #[test]
    fn a_callers_own_row_is_read_as_it_is() {
        let own = CommandSpec { name: "own", arity: -2, keys: row("DEL").keys, ..*row("GET") };
        let args: OwnedArgs = ["own", "a", "b"].iter().collect();
        assert_eq!(keys(&own, args.as_args()).map(Vec::from_iter), Ok(vec![1, 2]));
        assert!(!own.has_one_key());
    }
}
