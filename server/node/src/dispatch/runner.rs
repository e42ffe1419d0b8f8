//! A thread's interpreters, each with what one script needs while it runs.
//!
//! A thread keeps one. It makes more only while scripts are suspended, and drops them afterwards.

use std::cell::{Cell, RefCell};
use std::mem;
use std::rc::Rc;
use std::sync::Arc;

use nuthatch_budget::Share;
use nuthatch_config::Settings;
use nuthatch_engine::{Conflict, Reservation};
use nuthatch_lua::{Progress, Retention, Script, Scripts, Source, Vm};
use nuthatch_proto::slot::Slot;

use super::meter::Meter;
use super::refusal::Full;
use crate::state::Node;
use crate::sys::headroom::OnShortage;
use crate::sys::memory::{BUDGET, account_scripts};
use crate::sys::workers::RELEASED;
use crate::sys::{allocator, headroom};

/// How many scripts one thread has under way at most.
const RUNNERS_MAX: usize = 4;

/// What scripts may use however short memory is, unless `lua-memory-limit` is lower.
const HEAP_MIN: usize = 8 << 20;

/// What keeps other commands from a script's keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Isolation {
    Reservation,
    /// The thread holds the global lock. A script that is suspended reserves all slots in its place.
    GlobalLock {
        may_suspend: bool,
    },
}

/// What a script may do, and what it has done.
#[derive(Debug, Default)]
pub(super) struct Rules {
    pub(super) read_only: bool,
    /// It may use keys of several slots.
    pub(super) crosses: bool,
    /// The limit that the client's database had reached when it began.
    pub(super) full: Option<Full>,
    pub(super) allows_oom: bool,
    /// The database of its last admitted write.
    pub(super) written_db: Cell<Option<usize>>,
    /// The slot of its keys so far.
    pub(super) slot: Option<Slot>,
    /// ASKING was said before it.
    pub(super) asking: bool,
    /// The client's database, which the script's SELECT does not change.
    pub(super) db: usize,
    /// It has written or published, so a client must not repeat it.
    pub(super) has_effects: bool,
    /// The node has refused one of its commands because it does not serve now.
    pub(super) was_redirected: bool,
    /// It has run a read-only command.
    pub(super) has_read: bool,
    /// What it is suspended for; none if its slice was over.
    pub(super) conflict: Option<Conflict>,
}

/// Whether a runner has the node's interpreter for libraries with state.
#[derive(Default)]
enum Stateful {
    #[default]
    NotBorrowed,
    /// It is kept for a later call of the transaction.
    Borrowed(Vm),
    /// It is [`Runner::vm`].
    InUse { own: Vm },
}

pub(super) struct Runner {
    pub(super) vm: Vm,
    stateful: Stateful,
    pub(super) reservation: Reservation,
    pub(super) isolation: Isolation,
    pub(super) progress: Arc<Progress>,
    /// Of the script that runs.
    pub(super) rules: Rules,
}

#[derive(Default)]
pub(crate) struct Runners {
    idle: RefCell<Option<Box<Runner>>>,
    in_use: Cell<usize>,
}

impl Runners {
    pub(super) fn has_spare(&self) -> bool {
        self.in_use.get() < RUNNERS_MAX
    }

    /// None if all are in use; an error is a reply.
    pub(super) fn take(&self, node: &Node) -> Result<Option<Box<Runner>>, String> {
        let mut runner = match self.idle.take() {
            Some(runner) => runner,
            None if self.has_spare() => Runner::new(node)?,
            None => return Ok(None),
        };
        self.in_use.set(self.in_use.get() + 1);
        runner.vm.sync_json(&node.scripts);
        Ok(Some(runner))
    }

    pub(super) fn put(&self, mut runner: Box<Runner>, node: &Node) {
        self.in_use.set(self.in_use.get() - 1);
        runner.isolation = Isolation::Reservation;
        runner.vm.sync_json(&node.scripts);
        if runner.has_borrowed() {
            runner.return_stateful(&node.scripts);
        }
        if let Some(surplus) = self.idle.replace(Some(runner)) {
            surplus.vm.retire(&node.scripts);
            account_scripts(&node.scripts);
        }
    }
}

impl Runner {
    #[cold]
    fn new(node: &Node) -> Result<Box<Self>, String> {
        Ok(Box::new(Self {
            vm: Vm::new().map_err(|error| format!("ERR the interpreter cannot start: {error}"))?,
            stateful: Stateful::NotBorrowed,
            reservation: node.engine.reservation(),
            isolation: Isolation::Reservation,
            progress: node.scripts.running.register(),
            rules: Rules::default(),
        }))
    }

    /// Takes the node's interpreter for libraries with state, until the runner is put back. `false` if another has it.
    #[cold]
    pub(super) fn borrow_stateful(&mut self, scripts: &Scripts) -> bool {
        let Ok(Some(vm)) = scripts.stateful.take() else { return false };
        self.stateful = Stateful::Borrowed(vm);
        true
    }

    #[cold]
    fn return_stateful(&mut self, scripts: &Scripts) {
        self.use_stateful(false, scripts);
        if let Stateful::Borrowed(vm) = mem::take(&mut self.stateful) {
            scripts.stateful.put(vm, scripts);
            account_scripts(scripts);
            RELEASED.notify_waiters();
        }
    }

    /// Switches between the borrowed interpreter and the thread's own.
    #[cold]
    pub(super) fn use_stateful(&mut self, is_wanted: bool, scripts: &Scripts) {
        self.vm.sync_json(scripts);
        self.stateful = match (mem::take(&mut self.stateful), is_wanted) {
            (Stateful::Borrowed(vm), true) => Stateful::InUse { own: mem::replace(&mut self.vm, vm) },
            (Stateful::InUse { own }, false) => Stateful::Borrowed(mem::replace(&mut self.vm, own)),
            (unchanged, _) => unchanged,
        };
        self.vm.sync_json(scripts);
    }

    pub(super) fn has_borrowed(&self) -> bool {
        !matches!(self.stateful, Stateful::NotBorrowed)
    }

    pub(super) fn is_stateful(&self) -> bool {
        matches!(self.stateful, Stateful::InUse { .. })
    }

    pub(super) fn limit_heap(&mut self, memory: &Rc<Meter>, settings: &Settings) {
        // The interpreter aborts if the allocator fails. Its buffers and the reply each need as much again as the heap.
        let available = headroom::available_in_system().saturating_add(self.vm.memory());
        let least = HEAP_MIN.min(available / 3 * 2).max(HEAP_MIN / 4);
        let most = (available / 3).max(least).min(BUDGET.share(Share::Request).max(HEAP_MIN / 4));

        let memory = Rc::clone(memory);
        self.vm.meter_growth(move |bytes| {
            memory.growth() + bytes <= HEAP_MIN / 4 || memory.reserve(bytes, OnShortage::Evict).is_ok()
        });
        // In steps, so that it seldom changes.
        self.vm.set_limit(settings.lua_memory_limit.min(most & !((1 << 20) - 1)));
    }

    #[cold]
    pub(super) fn compile(
        &mut self,
        source: Arc<Source>,
        scripts: &Scripts,
        retention: Retention,
    ) -> Result<Arc<Script>, Vec<u8>> {
        let _growth = allocator::exempt_growth();
        let script = self.vm.compile(source, scripts, retention);
        self.vm.report(scripts);
        account_scripts(scripts);
        script
    }

    #[cold]
    pub(super) fn load_function(&mut self, name: &[u8], scripts: &Scripts) -> Result<Arc<Script>, Vec<u8>> {
        let _growth = allocator::exempt_growth();
        let function = self.vm.load_function(name, scripts);
        self.tidy(scripts);
        function
    }

    /// Exempts what the heap takes now from `maxmemory`.
    pub(super) fn account(&mut self, scripts: &Scripts) {
        if self.vm.report(scripts) {
            account_scripts(scripts);
        }
    }

    /// Gives the kernel back what a script took, if that was much.
    pub(super) fn tidy(&mut self, scripts: &Scripts) {
        if self.vm.tidy() {
            allocator::give_back();
        }
        self.account(scripts);
    }
}
