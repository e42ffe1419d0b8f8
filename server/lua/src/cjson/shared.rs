//! Gives all interpreters the same settings. Each works on a copy, so a script sees no change by one that runs in parallel.

use std::rc::Rc;
use std::sync::atomic::{AtomicU64, Ordering};

use mlua::{Lua, Result, Table};
use parking_lot::Mutex;

use super::{Settings, table};

/// The settings of scripts, and those of functions.
#[derive(Debug, Default)]
pub(crate) struct Shared {
    settings: Mutex<[Settings; 2]>,
    version: AtomicU64,
}

impl Shared {
    pub(crate) fn reset_for_scripts(&self) {
        self.settings.lock()[0] = Settings::default();
        self.version.fetch_add(1, Ordering::Release);
    }
}

/// One interpreter's copy.
#[derive(Default)]
pub(crate) struct Local {
    settings: [Rc<Settings>; 2],
    version: u64,
}

impl Local {
    /// The library for scripts, and that for functions.
    pub(crate) fn tables(&self, lua: &Lua) -> [Result<Table>; 2] {
        self.settings.clone().map(|settings| table(lua, settings))
    }

    #[inline]
    pub(crate) fn sync(&mut self, shared: &Shared) {
        let is_touched = self.settings.iter().any(|own| own.is_touched.get());
        if is_touched || self.version != shared.version.load(Ordering::Acquire) {
            self.exchange(shared);
        }
    }

    #[cold]
    fn exchange(&mut self, shared: &Shared) {
        let all = shared.settings.lock();
        for (own, common) in self.settings.iter().zip(all.iter()) {
            if own.is_touched.take() {
                common.copy_from(own);
                shared.version.fetch_add(1, Ordering::Release);
            } else {
                own.copy_from(common);
            }
        }
        self.version = shared.version.load(Ordering::Acquire);
    }
}
