//! The commands between MULTI and EXEC, and what is known of them together: their slot, their flags, the locks that they need.
//!
//! It runs nothing and answers nothing; `transaction` does.

use nuthatch_engine::{Engine, Places};
use nuthatch_proto::command_table::{CommandSpec, DataCommand, Flags, Group, Handler, NodeCommand};
use nuthatch_proto::redirect::Redirect;
use nuthatch_proto::resp::Args;
use nuthatch_proto::resp::args::OwnedArgs;
use nuthatch_proto::slot::Slot;

/// The commands of a connection that wait for EXEC.
#[derive(Debug, Default)]
pub(crate) struct Queue {
    pub(crate) commands: Vec<Queued>,
    /// How many bytes they hold.
    bytes: usize,
    /// One of them was refused: EXEC runs none.
    pub(crate) spoilt: bool,
    /// Those before it had keys in several slots, which a cluster objects to first.
    pub(crate) scattered: bool,
    /// One of them has keys in several slots, for the proxy port to split.
    pub(crate) has_cross_slot_command: bool,
    /// The database of the last SELECT, in which the next command is authorized.
    pub(crate) db: Option<usize>,
}

/// A command that waits for EXEC.
#[derive(Debug, Clone)]
pub(crate) struct Queued {
    pub(crate) spec: &'static CommandSpec,
    /// The slot of its first key, or of its first channel of a shard, if it has any.
    pub(crate) slot: Option<Slot>,
    pub(crate) args: OwnedArgs,
}

impl Queue {
    /// How many commands there are.
    pub(crate) fn len(&self) -> usize {
        self.commands.len()
    }

    /// The commands' rows.
    pub(crate) fn specs(&self) -> impl Iterator<Item = &'static CommandSpec> + Clone {
        self.commands.iter().map(|queued| queued.spec)
    }

    /// The commands' rows, each with its arguments.
    pub(crate) fn requests(&self) -> impl Iterator<Item = (&'static CommandSpec, Args<'_>)> {
        self.commands.iter().map(|queued| (queued.spec, queued.args.as_args()))
    }

    /// All that any of them does.
    pub(crate) fn flags(&self) -> Flags {
        self.specs().fold(Flags::empty(), |flags, spec| flags.union(spec.flags))
    }

    /// How many bytes they hold.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes + self.commands.capacity() * size_of::<Queued>()
    }

    /// EXEC is to run none of them.
    pub(crate) fn spoil(&mut self) {
        self.spoilt = true;
        self.scattered |= self.slot().is_err();
        (self.commands, self.bytes) = (Vec::new(), 0);
    }

    pub(crate) fn push(&mut self, spec: &'static CommandSpec, slot: Option<Slot>, args: Args<'_>) {
        self.bytes += args.iter().map(|arg| arg.len() + 8).sum::<usize>();
        self.commands.push(Queued { spec, slot, args: args.into() });
    }

    /// Whether any of them writes or publishes.
    pub(crate) fn writes(&self) -> bool {
        self.flags().intersects(Flags::WRITE.union(Flags::MAY_REPLICATE))
    }

    /// Whether all of them can run under the locks of their keys' slots: no other one looks at the data.
    pub(crate) fn fits_under_locks(&self) -> bool {
        self.specs().all(is_plain)
    }

    /// Whether none behind the first script can change the connection's state, other than its database.
    pub(crate) fn leaves_session_alone(&self) -> bool {
        use Handler::{Keyspace, Node, Script};
        let mut rest = self.specs().skip_while(|spec| !matches!(spec.handler, Script(_)));
        rest.all(|spec| {
            is_plain(spec) || matches!(spec.handler, Keyspace(_) | Script(_) | Node(NodeCommand::Select))
        })
    }

    /// Whether one of them goes through the keys of all slots.
    pub(crate) fn is_about_all_slots(&self) -> bool {
        self.specs().any(|spec| matches!(spec.handler, Handler::Keyspace(_)))
    }

    /// Whether there are commands, and none about anything else: they become one change of the cluster.
    pub(crate) fn is_about_the_cluster(&self) -> bool {
        !self.commands.is_empty() && self.specs().all(|spec| spec.group == Group::Cluster)
    }

    /// The slot of all their keys, and what is asked of it. `None` if they have no keys.
    pub(crate) fn slot(&self) -> Result<Option<(Slot, Flags)>, Redirect> {
        if self.has_cross_slot_command {
            return Err(Redirect::CrossSlot);
        }
        let mut found = None;
        for (own, spec) in self.commands.iter().filter_map(|queued| Some((queued.slot?, queued.spec))) {
            let (slot, flags) = found.get_or_insert((own, Flags::empty()));
            if *slot != own {
                return Err(Redirect::CrossSlot);
            }
            *flags = flags.union(spec.flags);
        }
        Ok(found)
    }

    pub(crate) fn places(&self, engine: &Engine, db: usize) -> Places {
        let mut places = Places::default();
        for queued in &self.commands {
            if let Handler::Data(command) = queued.spec.handler {
                engine.add_places(
                    &mut places,
                    db,
                    command,
                    queued.args.as_args(),
                    queued.slot.unwrap_or(NO_SLOT),
                );
            } else if let (Handler::Script(_), Some(slot)) = (queued.spec.handler, queued.slot) {
                // It locks its keys itself, but could not wait in its midst for a slot that was shut just now.
                engine.add_places(&mut places, db, DataCommand::Get, queued.args.as_args().skip(2), slot);
            }
        }
        places
    }
}

fn is_plain(spec: &CommandSpec) -> bool {
    use NodeCommand::{Echo, Ping, Publish, SPublish};
    matches!(spec.handler, Handler::Data(_) | Handler::Node(Ping | Echo | Publish | SPublish))
}

/// The slot of a command without keys: it is not looked at.
pub(crate) const NO_SLOT: Slot = Slot::new(0).expect("0 is a slot");

#[cfg(test)]
mod tests {
    use nuthatch_engine::{Context, EngineOptions, Gate, NoEffects, Refused, Rng, Stats};
    use nuthatch_proto::command_table::lookup;

    use super::*;
    use crate::sys::clock;

    #[test]
    fn nothing_begins_if_the_slot_of_a_script_is_shut() {
        let engine = Engine::new(EngineOptions { databases: 1, in_cluster: true, hash_seed: 1 });
        let (slot, mut queue) = (Slot::of_key(b"k"), Queue::default());
        let args = OwnedArgs::from_iter([&b"EVAL"[..], b"return 1", b"1", b"k"]);
        queue.push(lookup(b"EVAL").expect("a command"), Some(slot), args.as_args());
        engine.set_gate(slot, Gate::Shut);
        let (mut stats, mut rng) = (Stats::default(), Rng::new(0));
        let mut cx = Context::new(clock::now(), &NoEffects, &mut stats, &mut rng);
        assert_eq!(engine.begin(&mut cx, &queue.places(&engine, 0), None).err(), Some(Refused { slot }));
    }
}
