//! Sends the parts of a round to the owners of their slots, again and again until each has ended.

use std::time::Duration;

use nuthatch_cluster::forwarding::retry::{self, Status};

use super::split::join;
use super::{Exchange, Outcome, is_uncertain, messages};
use crate::dispatch::forward::owner;
use crate::dispatch::thread::REPLIES_MAX;
use crate::net::socket::Closed;
use crate::state::proxy::{Kind, Request, Round};
use crate::state::routes::Routes;
use crate::sys::clock;

/// A blocking command that is refused after so long was accepted first, so `proxy-timeout` starts over.
const BLOCKED_MIN: Duration = Duration::from_secs(1);

impl Exchange<'_, '_> {
    pub(super) async fn by_slot(&mut self, round: &mut Round) -> Result<(), Closed> {
        let is_watched = matches!(round.requests[0].kind, Kind::Exec(_))
            && self.session.proxy.as_mut().and_then(|proxy| proxy.watch.take()).is_some();
        self.channels.has_watched |= matches!(round.requests[0].kind, Kind::Watch);
        let mut answered = 0;
        loop {
            let (routes, began) = (self.routes().await, self.blocking.is_some().then(clock::monotonic));
            let to_replicas =
                self.refused_since.is_none() && self.suits_replicas(round) && self.knows_position();
            self.send_stamps(round, &routes, is_watched);
            self.send(round, &routes, is_watched, to_replicas);
            for index in 0..round.parts.len() {
                self.receive_part(round, index).await?;
                // Without a failure, each reply is passed on before the next is read.
                while let Some(request) =
                    round.requests.get(answered).filter(|request| request.parts.end <= index + 1)
                    && round.attempts[request.parts.clone()].iter().all(|part| has_ended(part.status))
                {
                    self.answer_request(round, request);
                    answered += 1;
                    if self.refused_since.is_none() {
                        self.replies.kept.clear();
                    }
                    if self.replies.ready.len() >= REPLIES_MAX {
                        self.flush().await?;
                    }
                }
            }
            let Some(request) = round.requests.get(answered) else { return Ok(()) };
            let first = round.attempts[0];
            let may_follow = first.status == Status::Pending
                && round.parts[0].channel.is_some()
                && routes.sole_primary.is_some();
            if is_watched && !may_follow && !(first.status == Status::Lost && first.writes) {
                // The watch is gone, so the keys may have changed.
                self.answer(request, 0, |_, out| out.null_array());
                return Ok(());
            }
            if first.status == Status::Lost
                && self.blocking.as_ref().is_some_and(|blocking| first.writes || !blocking.was_blocked())
            {
                // Workers expect a lost connection here, not an error. A reader whose IDs are known can resume.
                self.thread.counters.proxy_uncertain.add(first.writes.into());
                return Err(Closed);
            }
            let is_connected =
                round.parts[0].channel.is_some_and(|index| self.channels.open[index].end.is_none());
            self.refused_since
                .take_if(|_| is_connected && began.is_some_and(|began| began.elapsed() > BLOCKED_MIN));
            retry::plan(&mut round.attempts[request.parts.start..], self.has_timed_out() && !to_replicas);
            if to_replicas {
                self.pause_replica_reads();
            } else if round.attempts.iter().any(|part| part.status == Status::Pending) {
                self.back_off(&routes).await?;
            }
        }
    }

    fn send(&mut self, round: &mut Round, routes: &Routes, is_watched: bool, to_replicas: bool) {
        for (part, attempt) in round.parts.iter_mut().zip(&round.attempts) {
            let owner = routes.owner(attempt.slot).filter(|_| attempt.status == Status::Pending);
            let replica = to_replicas.then(|| routes.replica(attempt.slot, self.session.client.id)).flatten();
            let channel =
                owner.map(|node| self.channels.channel_to_role(replica.unwrap_or(node), replica.is_some()));
            part.channel =
                channel.filter(|&index| !is_watched || self.channels.open[index].state.is_watching);
            let Some(index) = part.channel else { continue };
            debug_assert!(
                !(attempt.writes && part.was_lost) || part.has_receipt,
                "a write whose reply was lost is sent again only if it has receipts"
            );
            if let Some(proxy) = self.session.proxy.as_ref().filter(|_| round.runs_scripts) {
                self.channels.send_scripts(index, &proxy.scripts);
            }
            if let Some(number) = part.message {
                part.stamp = self.channels.stamp(index, routes, number);
            }
            if is_watched && self.refused_since.is_some() {
                self.channels.open[index].pipe.write(&owner::message(&[owner::WATCHED]));
            }
            self.resume_on(index, routes);
            self.channels.open[index].send(&round.bytes[part.bytes.clone()], part.skipped + 1);
        }
    }

    async fn receive_part(&mut self, round: &mut Round, index: usize) -> Result<(), Closed> {
        let (part, attempt) = (&mut round.parts[index], &mut round.attempts[index]);
        let Some(channel) = part.channel else { return Ok(()) };
        let mut cause = None;
        let mut outcome = Outcome::NotRun;
        for arrived in 0..=part.skipped {
            if let Outcome::Answered(reply) = outcome
                && let [b'-', error @ ..] = &self.replies.kept[reply]
            {
                cause.get_or_insert_with(|| {
                    [b"-EXECABORT Transaction discarded because of: ", error].concat()
                });
            }
            outcome = match self.receive(channel).await? {
                Outcome::Lost => Box::pin(self.recover(channel, part, arrived)).await?,
                outcome @ (Outcome::Answered(_) | Outcome::NotRun) => outcome,
            };
        }
        if part.message.is_some()
            && !matches!(&outcome, Outcome::Answered(reply) if self.replies.kept[reply.start] == b':')
        {
            // The owner has not counted this one.
            self.channels.open[channel].state.next_stamp.number = 0;
        }
        match outcome {
            Outcome::NotRun => {}
            Outcome::Lost => (attempt.status, part.was_lost) = (self.status_of_lost(channel, part), true),
            Outcome::Answered(reply) => {
                let is_replicated = attempt.writes && self.is_replicated(&reply);
                let (kept, state) = (&mut self.replies.kept, &mut self.channels.open[channel].state);
                if state.is_replayed {
                    self.thread.counters.proxy_recovered.add(1);
                } else if is_uncertain(&kept[reply.clone()]) {
                    self.thread.counters.proxy_uncertain.add(1);
                }
                (attempt.status, part.reply) = (Status::Answered, reply);
                state.note_reply(attempt.writes, is_replicated);
                // The client was told QUEUED for the command that the owner has refused.
                if let Some(cause) = cause {
                    part.reply = kept.len()..kept.len() + cause.len();
                    kept.extend(&cause);
                }
            }
        }
        Ok(())
    }

    fn answer_request(&mut self, round: &Round, request: &Request) {
        let (parts, attempts) = (&round.parts[request.parts.clone()], &round.attempts[request.parts.clone()]);
        let error = |status| (status != Status::Answered).then(|| self.error(status == Status::Uncertain));
        if let Kind::Split(split) = &request.kind {
            let errors: Vec<_> = attempts.iter().map(|attempt| error(attempt.status)).collect();
            return self.answer(request, parts.iter().map(|part| part.reply.len()).sum(), |kept, out| {
                let replies = parts
                    .iter()
                    .zip(errors)
                    .map(|(part, error)| error.unwrap_or_else(|| &kept[part.reply.clone()]));
                join(split, &replies.collect::<Vec<_>>(), attempts.iter().any(|attempt| attempt.writes), out);
            });
        }
        let part = &parts[0];
        // The primary may have sent the message before it failed.
        let is_in_doubt = part.was_lost && part.stamp.epoch != 0;
        let error = error(if is_in_doubt && attempts[0].status == Status::Failed {
            Status::Uncertain
        } else {
            attempts[0].status
        });
        self.answer(request, part.reply.len(), |kept, out| {
            out.raw(error.unwrap_or_else(|| &kept[part.reply.clone()]))
        });
        match (
            &request.kind,
            error.unwrap_or_else(|| &self.replies.kept[part.reply.clone()]),
            &mut self.session.proxy,
        ) {
            (Kind::Exec(Some(db)), [b'*', b'0'..=b'9', ..], Some(proxy)) => {
                (self.session.db, proxy.is_synced) = (*db, false)
            }
            // Whether the owner has run the SELECT or not, the client stays in its database.
            (Kind::Exec(Some(_)), ..) => {
                self.channels.open.iter_mut().for_each(|channel| channel.state.is_fenced = true)
            }
            (Kind::Publish(lengths), [b':', ..], _) => {
                let message = messages::arguments(&round.bytes[part.bytes.clone()], *lengths);
                self.channels.links.broadcast(part.stamp, message);
                self.must_pace |= part.stamp.epoch == 0;
            }
            (Kind::Watch, reply, Some(proxy)) if reply.starts_with(b"+") || error.is_some() => {
                // EXEC runs only on a channel that has seen every WATCH.
                let is_first = proxy.watch.replace(attempts[0].slot).is_none();
                for (index, channel) in self.channels.open.iter_mut().enumerate() {
                    channel.state.is_watching =
                        part.channel == Some(index) && (is_first || channel.state.is_watching);
                }
            }
            _ => {}
        }
    }
}

fn has_ended(status: Status) -> bool {
    !matches!(status, Status::Pending | Status::Lost)
}
