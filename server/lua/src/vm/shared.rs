//! The one interpreter of the libraries that have state. A thread borrows it for each call.

use parking_lot::Mutex;

use super::Vm;
use crate::cache::Scripts;

struct Movable(Vm);

// SAFETY: an interpreter hands out none of its `Rc`s or Lua values, so all of them move with it. It gets here only after
// `leave_thread`, without the host's meter and without a suspended coroutine.
unsafe impl Send for Movable {}

#[derive(Default)]
enum State {
    #[default]
    Absent,
    Idle(Box<Movable>),
    Lent,
}

/// An interpreter that all threads take turns with.
#[derive(Default)]
pub struct SharedVm(Mutex<State>);

impl std::fmt::Debug for SharedVm {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SharedVm").finish_non_exhaustive()
    }
}

impl SharedVm {
    /// Whether a thread has it.
    pub fn is_lent(&self) -> bool {
        matches!(*self.0.lock(), State::Lent)
    }

    /// `None` if it is lent.
    pub fn take(&self) -> mlua::Result<Option<Vm>> {
        let mut state = self.0.lock();
        match std::mem::replace(&mut *state, State::Lent) {
            State::Absent => Vm::new().inspect_err(|_| *state = State::Absent).map(Some),
            State::Idle(vm) => Ok(Some(vm.0)),
            State::Lent => Ok(None),
        }
    }

    /// Takes it back.
    pub fn put(&self, mut vm: Vm, scripts: &Scripts) {
        if vm.machine.leave_thread() {
            *self.0.lock() = State::Idle(Box::new(Movable(vm)));
            self.free_deleted(scripts);
        } else {
            vm.retire(scripts);
            *self.0.lock() = State::Absent;
        }
    }

    /// Frees the state of libraries that were deleted or replaced, because no call may come that would do it.
    pub fn free_deleted(&self, scripts: &Scripts) {
        if let State::Idle(idle) = &mut *self.0.lock()
            && idle.0.drop_deleted(&scripts.functions)
        {
            idle.0.collect();
            idle.0.report(scripts);
        }
    }
}
