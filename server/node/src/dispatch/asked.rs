//! What a request asks for, as far as its name and the number of its arguments tell.
//!
//! A request that begins as the one before it did ([`nuthatch_proto::resp::Head`]) asks for the same, which is then not found
//! out again. So nothing here may depend on any other argument than the name, nor on the client or the time.

use nuthatch_proto::command_table::{CommandSpec, DataCommand, Flags, Group, Handler, keys, lookup};
use nuthatch_proto::resp::Args;
use nuthatch_proto::slot::Slot;

use crate::state::queue::NO_SLOT;

/// A command that was asked for.
#[derive(Debug, Clone, Copy)]
pub(super) struct Asked {
    /// The command, if there is one of that name.
    pub(super) spec: Option<&'static CommandSpec>,
    first_key: FirstKey,
    /// What the engine is to do, of a command on data that has as many arguments as it wants and waits for nothing.
    pub(super) plain: Option<DataCommand>,
    /// Whether it takes the same time however much data there is, or is no command.
    pub(super) is_quick: bool,
    /// Whether it is on a collection that finds its elements by name.
    pub(super) has_elements: bool,
    /// Whether it is on data or a script, and may have keys that [`Self::slot`] does not tell of.
    pub(super) has_more_keys: bool,
    /// Whether it is a command on data that always has one key.
    pub(super) has_one_key: bool,
}

/// Where a request has its first key.
#[derive(Debug, Clone, Copy)]
enum FirstKey {
    /// It has none, or none that matters.
    Nowhere,
    /// Always there.
    At(usize),
    /// Other arguments of this command tell.
    Told(&'static CommandSpec),
}

impl Asked {
    /// A name that the command table does not resolve.
    pub(super) const UNKNOWN: Self = Self {
        spec: None,
        first_key: FirstKey::Nowhere,
        plain: None,
        is_quick: true,
        has_elements: false,
        has_more_keys: false,
        has_one_key: false,
    };

    pub(super) fn of(args: Args<'_>) -> Self {
        let spec = args.get(0).and_then(lookup);
        let keyed = match spec {
            Some(container) if container.handler == Handler::Container => {
                args.get(1).and_then(|name| container.subcommand(name))
            }
            spec => spec,
        };
        Self {
            spec,
            first_key: keyed.map_or(FirstKey::Nowhere, FirstKey::of),
            plain: spec.and_then(|spec| plain(spec, args.len())),
            is_quick: spec.is_none_or(is_quick),
            has_elements: spec
                .is_some_and(|spec| matches!(spec.group, Group::Hash | Group::Set | Group::SortedSet)),
            has_more_keys: spec.is_some_and(|spec| uses_keys(spec) && !spec.has_one_key()),
            has_one_key: spec
                .is_some_and(|spec| matches!(spec.handler, Handler::Data(_)) && spec.has_one_key()),
        }
    }

    /// Whether every request of that name and number of arguments asks for the same.
    pub(super) fn is_general(&self) -> bool {
        self.spec.is_some_and(|spec| spec.subcommands.is_empty())
    }

    /// The slot of the first key; `tell` is told of both if that key always stands in one place.
    #[inline]
    pub(super) fn slot(&self, args: Args<'_>, tell: impl FnOnce(Slot, &[u8])) -> Slot {
        match self.first_key {
            FirstKey::Nowhere => NO_SLOT,
            FirstKey::At(index) => args.get(index).map_or(NO_SLOT, |key| {
                let slot = Slot::of_key(key);
                tell(slot, key);
                slot
            }),
            FirstKey::Told(spec) => searched_slot(spec, args),
        }
    }

    /// The keys that [`Self::slot`] does not tell of.
    pub(super) fn more_keys<'a>(&self, args: Args<'a>) -> impl Iterator<Item = &'a [u8]> {
        let told = usize::from(matches!(self.first_key, FirstKey::At(_)));
        let positions = self.spec.and_then(|spec| keys(spec, args).ok());
        positions.into_iter().flatten().skip(told).map(move |index| args.at(index))
    }
}

impl FirstKey {
    fn of(spec: &'static CommandSpec) -> Self {
        match spec.handler {
            Handler::Data(_) => spec.first_key().map_or(Self::Told(spec), Self::At),
            Handler::Keyspace(_)
            | Handler::Node(_)
            | Handler::Transaction(_)
            | Handler::Script(_)
            | Handler::Container => Self::Nowhere,
        }
    }
}

/// Whether the engine will look up the keys that the command names.
#[inline]
pub(super) fn uses_keys(spec: &CommandSpec) -> bool {
    matches!(spec.handler, Handler::Data(_) | Handler::Script(_))
}

fn plain(spec: &CommandSpec, args: usize) -> Option<DataCommand> {
    let plain = spec.subcommands.is_empty() && spec.arity_ok(args) && !spec.flags.contains(Flags::BLOCKING);
    match spec.handler {
        Handler::Data(command) => plain.then_some(command),
        Handler::Keyspace(_)
        | Handler::Node(_)
        | Handler::Transaction(_)
        | Handler::Script(_)
        | Handler::Container => None,
    }
}

/// The slot of the first key of a command whose keys do not always stand in one place.
#[cold]
fn searched_slot(spec: &CommandSpec, args: Args<'_>) -> Slot {
    let first = keys(spec, args).ok().and_then(|mut keys| keys.next());
    first.map_or(NO_SLOT, |index| Slot::of_key(args.at(index)))
}

/// Whether the command takes the same time however much data there is.
#[inline]
fn is_quick(spec: &CommandSpec) -> bool {
    spec.flags.contains(Flags::FAST) || spec.complexity == "O(1)"
}

#[cfg(test)]
mod tests {
    use nuthatch_proto::resp::args::OwnedArgs;

    use super::*;

    fn asked(text: &str) -> (Asked, Slot) {
        let args: OwnedArgs = text.split(' ').collect();
        let asked = Asked::of(args.as_args());
        (asked, asked.slot(args.as_args(), |_, _| {}))
    }

    #[test]
    fn a_plain_command_is_on_data_and_has_its_arguments() {
        let plain = |text| asked(text).0.plain;
        assert_eq!(plain("get a"), Some(DataCommand::Get));
        assert_eq!(plain("GET"), None);
        assert_eq!(plain("get a b"), None);
        assert_eq!(plain("BLPOP a 0"), None);
        assert_eq!(plain("OBJECT ENCODING a"), None);
        assert_eq!(plain("PING"), None);
        assert_eq!(plain("nothing"), None);
    }

    #[test]
    fn the_slot_is_that_of_the_first_key_wherever_it_stands() {
        let a = Slot::of_key(b"a");
        for text in ["GET a", "OBJECT ENCODING a", "SINTERCARD 1 a", "MSET a 1 b 2"] {
            assert_eq!(asked(text).1, a, "{text}");
        }
        for text in ["GET", "PING a", "OBJECT", "OBJECT NOTHING a", "nothing a"] {
            assert_eq!(asked(text).1, NO_SLOT, "{text}");
        }
    }

    #[test]
    fn every_key_is_told_of_once() {
        for (text, more) in
            [("MGET a b c", "bc"), ("MSET a 1 b 2", "b"), ("SINTERCARD 2 a b", "ab"), ("SINTERCARD 9 a", "")]
        {
            let (args, asked) = (text.split(' ').collect::<OwnedArgs>(), asked(text).0);
            assert!(asked.has_more_keys);
            assert_eq!(
                asked.more_keys(args.as_args()).collect::<Vec<_>>().concat(),
                more.as_bytes(),
                "{text}"
            );
        }
        assert!(!asked("SET a b").0.has_more_keys);
    }

    #[test]
    fn a_container_asks_for_more_than_its_name_says() {
        assert!(asked("GET a").0.is_general());
        assert!(!asked("OBJECT ENCODING a").0.is_general());
        assert!(!asked("nothing").0.is_general());
    }
}
