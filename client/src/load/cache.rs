//! The cache as one call of cache-aside uses it. A node that has cost the call a deadline is not asked again.

use std::sync::Mutex;

use nuthatch_proto::slot::Slot;
use tokio::time::Instant;

use super::LoadOptions;
use crate::{Client, Command, Error, lock};

pub(super) struct Cache<'a> {
    pub(super) client: &'a Client,
    pub(super) options: LoadOptions,
    /// When the call began.
    pub(super) began: Instant,
    /// By the primary's address.
    outages: Mutex<Vec<(Option<String>, Error)>>,
}

impl<'a> Cache<'a> {
    pub(super) fn new(client: &'a Client, options: LoadOptions) -> Self {
        Self { client, options, began: Instant::now(), outages: Mutex::default() }
    }

    /// Runs a step on a key. The order among the steps does not matter.
    pub(super) async fn ask<T, F>(&self, key: &[u8], step: impl Fn() -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let node = || self.client.owner(Slot::of_key(key));
        let began = Instant::now();
        loop {
            if let Some((_, error)) = lock(&self.outages).iter().find(|(failed, _)| *failed == node()) {
                return Err(error.clone());
            }
            match step().await {
                Err(error) if began.elapsed() > self.client.settings.deadline / 2 => {
                    let mut outages = lock(&self.outages);
                    if !outages.iter().any(|(failed, _)| *failed == node()) {
                        outages.push((node(), error.clone()));
                    }
                    return Err(error);
                }
                Err(error) if error.is_overtaken() => {}
                result => return result,
            }
        }
    }

    pub(super) async fn run<T>(&self, key: &[u8], command: Command<T>) -> Result<T, Error> {
        self.ask(key, || self.client.run(command.clone())).await
    }
}
