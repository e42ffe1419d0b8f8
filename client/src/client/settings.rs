//! What can differ from call to call: the deadline, durability, and which nodes serve reads.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use super::Client;
use crate::node::Profile;
use crate::options::{Durability, Options, ReadFrom};

/// The settings of one handle.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Settings {
    pub(crate) deadline: Duration,
    durability: Option<Durability>,
    pub(crate) reads: ReadFrom,
    pub(crate) cached: bool,
}

impl Settings {
    pub(super) fn new(options: &Options) -> Self {
        Self { deadline: options.deadline, durability: None, reads: options.reads, cached: false }
    }
}

/// The level of handles that have none of their own. A raw `CLIENT DURABILITY` changes it.
pub(super) struct DefaultDurability(AtomicU32);

impl DefaultDurability {
    pub(super) fn new(durability: Option<Durability>) -> Self {
        let default = Self(AtomicU32::new(0));
        durability.into_iter().for_each(|durability| default.set(durability));
        default
    }

    pub(super) fn set(&self, durability: Durability) {
        let code = match durability {
            Durability::Async => 1,
            Durability::InSync => 2,
            Durability::Replicas(count) => 3 + u32::from(count),
        };
        self.0.store(code, Ordering::Relaxed);
    }

    fn get(&self) -> Option<Durability> {
        match self.0.load(Ordering::Relaxed) {
            0 => None,
            1 => Some(Durability::Async),
            2 => Some(Durability::InSync),
            code => Some(Durability::Replicas((code - 3) as u16)),
        }
    }
}

impl Client {
    /// A clone whose calls have this deadline. Like the other `with_` methods, it is cheap enough for a single call.
    #[must_use]
    pub fn with_deadline(&self, deadline: Duration) -> Self {
        Self { settings: Settings { deadline, ..self.settings }, ..self.clone() }
    }

    /// A clone whose writes have this durability.
    ///
    /// ```no_run
    /// # async fn example(client: nuthatch_client::Client) -> Result<(), nuthatch_client::Error> {
    /// use nuthatch_client::Durability;
    ///
    /// client.with_durability(Durability::InSync).set("order:7", "paid").await?;
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn with_durability(&self, durability: Durability) -> Self {
        Self { settings: Settings { durability: Some(durability), ..self.settings }, ..self.clone() }
    }

    /// A clone that reads from these nodes.
    #[must_use]
    pub fn with_read_from(&self, reads: ReadFrom) -> Self {
        Self { settings: Settings { reads, ..self.settings }, ..self.clone() }
    }

    /// The profile of this handle's connections to primaries, and how many replicas must confirm its writes by `WAIT`.
    pub(crate) fn durability(&self) -> (Profile, u16) {
        match self.settings.durability.or_else(|| self.state.durability.get()) {
            None => (Profile::Default, 0),
            Some(Durability::Async) => (Profile::Async, 0),
            Some(Durability::InSync) => (Profile::InSync, 0),
            Some(Durability::Replicas(count)) => (Profile::Default, count),
        }
    }
}
