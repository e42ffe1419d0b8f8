//! Forwards a request with CONFIG SET, SCRIPT LOAD or SCRIPT FLUSH, and withholds its reply until the cluster has stored the change.
//!
//! A transaction, or a change that includes an option of one member, runs on one primary. Its net effect on the others
//! is sent to them afterwards.

use nuthatch_acl::DEFAULT_USER;
use nuthatch_cluster::forwarding::entry::FIRST_SLOT;
use nuthatch_cluster::forwarding::replies::elements;
use nuthatch_cluster::forwarding::retry::Attempt;
use nuthatch_config::{Config, option};
use nuthatch_proto::command_table::{Merge, Targets};
use nuthatch_proto::resp::encode_request;

use super::Driver;
use crate::admin::shared::{Changes, follow};
use crate::clients::users::Definition;
use crate::net::socket::Closed;
use crate::state::proxy::{Kind, Request, Round};
use crate::state::queue::Queued;

impl Driver<'_, '_> {
    pub(super) async fn share(&mut self, round: &mut Round) -> Result<(), Closed> {
        let mut commands = std::mem::take(&mut round.shared);
        let is_transaction = commands.iter().any(|(place, _)| place.is_some());
        let has_reached_all = matches!(round.requests[0].kind, Kind::FanOut(..));
        // Before any member applies a password that could not be stored.
        if !is_transaction {
            let (changes, definitions) = self.changes_of(&commands).await;
            if let Err(error) = changes.check(&self.thread.node, &definitions) {
                self.answer(&round.requests[0], error.len(), |_, out| out.error(&error));
                return Ok(());
            }
        }
        let reply = self.ask_withheld(round).await?;
        let results: Vec<_> = if is_transaction { elements(&reply).collect() } else { vec![&reply[..]] };
        commands.retain(|(place, _)| {
            results.get(place.unwrap_or(0)).is_some_and(|result| !result.starts_with(b"-"))
        });
        let error = if commands.is_empty() {
            None
        } else {
            self.complete_changes(&commands, has_reached_all).await?
        };
        self.answer(&round.requests[0], reply.len(), |_, out| match error {
            None => out.raw(&reply),
            Some(error) if is_transaction => {
                out.array(results.len());
                for (index, result) in results.into_iter().enumerate() {
                    match commands.binary_search_by_key(&Some(index), |(place, _)| *place) {
                        Ok(_) => out.error(&error),
                        Err(_) => out.raw(result),
                    }
                }
            }
            Some(error) => out.error(&error),
        });
        Ok(())
    }

    /// Makes commands that have succeeded hold on all members. Returns the error that replaces their replies, if any.
    async fn complete_changes(
        &mut self,
        commands: &[(Option<usize>, Queued)],
        has_reached_all: bool,
    ) -> Result<Option<String>, Closed> {
        let node = &*self.thread.node;
        let cluster = self.channels.host.links.cluster.clone();
        let is_current = cluster.catch_up().await;
        follow::refresh(node);
        let (changes, definitions) = self.changes_of(commands).await;
        if has_reached_all {
            return Ok(changes.store(node, &cluster, &definitions, is_current).await.err());
        }
        // Cluster-wide options need a command of their own.
        for is_common in [false, true] {
            let mut words: Vec<&[u8]> = vec![b"config", b"set"];
            let options = changes.options.iter().filter(|(name, _)| {
                Config::common_name(name).is_some() == is_common && !Config::describes_member(name)
            });
            words.extend(options.flat_map(|(name, value)| [name.as_bytes(), value.as_bytes()]));
            if words.len() > 2
                && let Some(error) = self.send_to_members(&words).await?
            {
                return Ok(Some(error));
            }
        }
        if let Err(error) = changes.store(node, &cluster, &definitions, is_current).await {
            return Ok(Some(error));
        }
        // After the flush, which would remove those that were too large to store.
        for text in changes.scripts {
            if let Some(error) = self.send_to_members(&[b"script", b"load", text]).await? {
                return Ok(Some(error));
            }
        }
        Ok(None)
    }

    /// What the commands change, and the members' default users if that includes the password.
    async fn changes_of<'c>(
        &self,
        commands: &'c [(Option<usize>, Queued)],
    ) -> (Changes<'c>, Vec<Definition>) {
        let mut changes = Changes::default();
        for (_, command) in commands {
            changes.add(command.spec, command.args.as_args());
        }
        let definitions = if changes.options.contains_key(option!("requirepass").name) {
            self.channels.host.links.user_definitions(self.session, DEFAULT_USER.as_bytes()).await
        } else {
            Vec::new()
        };
        (changes, definitions)
    }

    /// Repeats a command of a transaction on all members. Returns the error, if any.
    async fn send_to_members(&mut self, words: &[&[u8]]) -> Result<Option<String>, Closed> {
        let mut bytes = Vec::new();
        encode_request(&mut bytes, words);
        let mut round = Round::default();
        round.parts.bytes.extend(&bytes);
        round.parts.attempts.push(Attempt::new(FIRST_SLOT, false));
        let kind = Kind::FanOut(Targets::Members, Merge::First);
        round.requests.push(Request { kind, parts: 0..0, position: 0, is_silent: false });
        let reply = self.ask_withheld(&mut round).await?;
        let error = reply.trim_ascii_end().strip_prefix(b"-").map(String::from_utf8_lossy);
        Ok(error.map(|error| {
            format!("UNCERTAIN The command ran, but its change did not reach every member: {error}")
        }))
    }

    /// Forwards the one request of a round, and returns its reply.
    async fn ask_withheld(&mut self, round: &mut Round) -> Result<Vec<u8>, Closed> {
        self.replies.withheld = Some(Vec::new());
        let sent = if let Kind::FanOut(..) = round.requests[0].kind {
            self.fan_out(round).await
        } else {
            self.by_slot(round).await
        };
        self.channels.kept.clear();
        let reply = self.replies.withheld.take().unwrap_or_default();
        sent.map(|()| reply)
    }
}
