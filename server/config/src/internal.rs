//! What only Nuthatch's own crates use. Any release may change it.

use nuthatch_engine::Eviction;

use crate::databases::MemoryRules;
pub use crate::memory::{CgroupUsage, MemoryLimit, ProcessMemory, Reading};
use crate::{Config, ConfigError, Request, SetError, SystemMemory, options};

/// What a node was started as.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Program {
    /// `nuthatch server`.
    Server,
    /// `redis-server` or `valkey-server`.
    RedisServer,
    /// A child process of `nuthatch dev`.
    DevNode,
}

#[doc(hidden)]
impl MemoryRules {
    /// The eviction policy of a database, or with `None` that of `maxmemory-policy`.
    #[inline]
    pub fn policy(&self, db: Option<usize>) -> Option<Eviction> {
        db.and_then(|db| self.databases.get(db)).unwrap_or(&self.default).eviction
    }

    /// The options that concern the whole process.
    pub fn process(&self) -> ProcessMemory {
        self.process
    }

    /// Says so if the reservations exceed `memory-limit`. Release 0.1.4 accepted that, so it does not prevent a start.
    pub fn reservation_warning(&self) -> Option<String> {
        let excess = self.excess_reserved();
        (excess > 0).then(|| {
            format!("the sum of 'database-reserved-memory' exceeds 'memory-limit' by {excess} bytes")
        })
    }

    fn excess_reserved(&self) -> u64 {
        self.process.limit.bytes(SystemMemory::read()).map_or(0, |limit| self.reserved.saturating_sub(limit))
    }
}

#[doc(hidden)]
impl Config {
    /// [`Self::from_arguments`] for that program.
    pub fn from_arguments_of(program: Program, arguments: &[String]) -> Result<Request, ConfigError> {
        let mut errors = Vec::new();
        match Self::load(program, arguments, |name| std::env::var_os(name), &mut errors) {
            Some(request) if errors.is_empty() => Ok(request),
            Some(_) | None => Err(errors.swap_remove(0)),
        }
    }

    /// [`Self::check`] for that program.
    pub fn check_for(program: Program, arguments: &[String]) -> (Option<Self>, Vec<ConfigError>) {
        let mut errors = Vec::new();
        match Self::load(program, arguments, |name| std::env::var_os(name), &mut errors) {
            Some(Request::Run(config)) => (Some(*config), errors),
            Some(Request::Version | Request::Help) | None => (None, errors),
        }
    }

    /// What the node was started as.
    pub fn program(&self) -> Program {
        self.program
    }

    /// What of a configuration for Redis or Valkey does not apply, apart from [`Self::without_effect`].
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = self.adaptations.clone();
        for (name, user) in &self.declared.users {
            let ignored = Vec::from_iter(user.ignored_rules()).join(", ");
            if !ignored.is_empty() {
                warnings.push(format!("user '{name}' has rules for what this server lacks: {ignored}"));
            }
        }
        warnings
    }

    /// Refuses a client's change that takes the reservations further beyond `memory-limit`.
    ///
    /// [`Self::set`] reports all other errors. It omits this check, because it also applies what a cluster has stored.
    pub fn check_reservations(&self, pairs: &[(String, String)]) -> Result<(), SetError> {
        let mut changed = self.values.lock().clone();
        for (name, value) in pairs {
            if options::find(name).is_none_or(|id| changed.set(id, value).is_err()) {
                return Ok(());
            }
        }
        if let Ok(rules) = changed.memory_rules()
            && let Some(reason) = rules.reservation_warning()
            && rules.excess_reserved() > self.memory_rules().excess_reserved()
            && let Some((name, _)) = pairs.first()
        {
            return Err(SetError::Refused { name: name.clone(), reason });
        }
        Ok(())
    }
}
