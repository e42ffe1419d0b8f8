//! A thread's interpreters, each with what one script needs while it runs.
//!
//! A thread keeps one. It makes more only while scripts are suspended, and drops them afterwards.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use nuthatch_config::Settings;
use nuthatch_engine::Reservation;
use nuthatch_lua::{Progress, Retention, Script, Scripts, Source, Vm};

use super::host::Rules;
use crate::state::Node;
use crate::sys::{allocator, headroom, memory};

/// How many scripts one thread has under way at most.
const RUNNERS_MAX: usize = 4;

/// What scripts may use however short memory is, unless `lua-memory-limit` is lower.
const HEAP_MIN: usize = 8 << 20;

/// What keeps other commands from a script's keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::dispatch) enum Isolation {
    Reservation,
    /// The thread holds the global lock. A script that is suspended reserves all slots in its place.
    GlobalLock {
        may_suspend: bool,
    },
}

pub(in crate::dispatch) struct Runner {
    pub(super) vm: Vm,
    pub(in crate::dispatch) reservation: Reservation,
    pub(in crate::dispatch) isolation: Isolation,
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
    pub(in crate::dispatch) fn has_spare(&self) -> bool {
        self.in_use.get() < RUNNERS_MAX
    }

    /// None if all are in use; an error is a reply.
    pub(in crate::dispatch) fn take(&self, node: &Node) -> Result<Option<Box<Runner>>, String> {
        let runner = match self.idle.take() {
            Some(runner) => runner,
            None if self.has_spare() => Runner::new(node)?,
            None => return Ok(None),
        };
        self.in_use.set(self.in_use.get() + 1);
        Ok(Some(runner))
    }

    pub(super) fn put(&self, mut runner: Box<Runner>, node: &Node) {
        self.in_use.set(self.in_use.get() - 1);
        runner.isolation = Isolation::Reservation;
        if let Some(surplus) = self.idle.replace(Some(runner)) {
            surplus.vm.retire(&node.scripts);
            memory::note_scripts(node.scripts.bounded_bytes());
        }
    }
}

impl Runner {
    #[cold]
    fn new(node: &Node) -> Result<Box<Self>, String> {
        Ok(Box::new(Self {
            vm: Vm::new().map_err(|error| format!("ERR the interpreter cannot start: {error}"))?,
            reservation: node.engine.reservation(),
            isolation: Isolation::Reservation,
            progress: node.scripts.running.register(),
            rules: Rules::default(),
        }))
    }

    pub(super) fn limit_heap(&mut self, settings: &Settings) {
        // The interpreter aborts if the allocator fails. Its buffers and the reply each need as much again as the heap.
        let affordable = headroom::available().saturating_add(self.vm.memory()) / 3;
        // In steps, so that it seldom changes.
        self.vm.set_limit(settings.lua_memory_limit.min((affordable & !((1 << 20) - 1)).max(HEAP_MIN)));
    }

    #[cold]
    pub(super) fn compile(
        &mut self,
        source: Arc<Source>,
        scripts: &Scripts,
        retention: Retention,
    ) -> Result<Rc<Script>, Vec<u8>> {
        let _growth = allocator::exempt_growth();
        let script = self.vm.compile(source, scripts, retention);
        self.vm.report(scripts);
        memory::note_scripts(scripts.bounded_bytes());
        script
    }

    #[cold]
    pub(super) fn load_function(&mut self, name: &[u8], scripts: &Scripts) -> Result<Rc<Script>, Vec<u8>> {
        let _growth = allocator::exempt_growth();
        let function = self.vm.load_function(name, scripts);
        self.tidy(scripts);
        function
    }

    /// Exempts what the heap takes now from `maxmemory`.
    pub(super) fn account(&mut self, scripts: &Scripts) {
        if self.vm.report(scripts) {
            memory::note_scripts(scripts.bounded_bytes());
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
