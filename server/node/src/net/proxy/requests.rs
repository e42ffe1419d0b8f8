//! Makes a job of a round's requests, and replies of its results.

use nuthatch_cluster::forwarding::entry::PipelineOrder;
use nuthatch_cluster::forwarding::entry::{
    Event, Exchange, FanOut, Gathered, Host, Keyed, KeyedKind, Parts, Position, Scope, Step, Waits, scan,
};
use nuthatch_cluster::forwarding::retry::Status;
use nuthatch_proto::command_table::Targets;

use super::Driver;
use super::merge::merge;
use super::replies::count_error;
use super::split::join;
use crate::dispatch::thread::REPLIES_MAX;
use crate::net::socket::Closed;
use crate::state::proxy::{Kind, Request, Round};
use crate::sys::clock;
use crate::transport::pipe::Buffer;

impl Driver<'_, '_> {
    pub(super) async fn send_round(&mut self, round: &mut Round) -> Result<(), Closed> {
        let first = &round.requests[0];
        self.replies.pass_own(first.position);
        if waits(&first.kind).is_some() {
            Box::pin(self.flush()).await?;
            self.session.release_invalidations();
        }
        if round.needs_primary && round.has_effects() {
            self.channels.host.bind();
        }
        match first.kind {
            _ if !round.shared.is_empty() => Box::pin(self.share(round)).await?,
            Kind::FanOut(..) | Kind::Scan(_) => Box::pin(self.fan_out(round)).await?,
            Kind::Position => Box::pin(self.position(first)).await?,
            Kind::Info(ref sections) => Box::pin(self.info(round, sections.as_args())).await?,
            Kind::Clients(_) => {}
            Kind::Plain
            | Kind::Split(..)
            | Kind::Publish(_)
            | Kind::Blocking
            | Kind::Watch
            | Kind::Exec(_) => self.by_slot(round).await?,
        }
        self.channels.host.waiter = None;
        Ok(())
    }

    /// Whether a reply to the client's writes means that the whole in-sync set has them.
    fn is_insync(&self) -> bool {
        self.channels.host.links.cluster.replication().reign.is_insync(self.session.durability)
    }

    pub(super) async fn by_slot(&mut self, round: &mut Round) -> Result<(), Closed> {
        let Some(proxy) = self.session.proxy.as_deref_mut() else { return Ok(()) };
        let first = &round.requests[0].kind;
        let kind = if round.only_reads() {
            KeyedKind::Reads
        } else if matches!(first, Kind::Exec(_)) && proxy.watch.take().is_some() {
            KeyedKind::Watched
        } else if matches!(first, Kind::Watch) {
            KeyedKind::Watch
        } else {
            KeyedKind::Plain
        };
        if round.parts.runs_scripts {
            let known = &mut self.channels.host.scripts;
            known.extend_from_slice(&proxy.scripts[known.len()..]);
        }
        let is_insync = round.needs_primary && self.is_insync();
        let order = self.channels.host.links.thread.node.config.settings().proxy.order;
        let has_independent_keys =
            order == PipelineOrder::Writes && self.session.client.listener.is_memcached();
        round.parts.order = if has_independent_keys { PipelineOrder::Slot } else { order };
        let job = Keyed::new(std::mem::take(&mut round.parts), kind, is_insync, self.channels);
        let mut exchange = Exchange::new(job, &self.channels.host, waits(&round.requests[0].kind));
        let mut step = Step::Ended(0);
        for request in &round.requests {
            while matches!(step, Step::Ended(count) if count < request.parts.end) {
                step = self.step(&mut exchange).await?;
            }
            if step == Step::WatchLost {
                self.answer(request, 0, |_, out| out.null_array());
                break;
            }
            self.answer_parts(request, &exchange.job.parts);
            // After a failure, the replies of parts that have not ended may be kept too.
            if step == Step::Ended(request.parts.end) && !exchange.was_refused() {
                self.channels.kept.clear();
            }
            if self.replies.ready.len() >= REPLIES_MAX {
                Box::pin(self.flush()).await?;
            }
        }
        self.was_refused |= exchange.was_refused();
        round.parts = exchange.job.parts;
        Ok(())
    }

    #[inline]
    fn answer_parts(&mut self, request: &Request, all: &Parts<Buffer>) {
        let parts = &all.all[request.parts.clone()];
        let attempts = &all.attempts[request.parts.clone()];
        let thread = self.thread;
        let error =
            |status| (status != Status::Answered).then(|| count_error(thread, status == Status::Uncertain));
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
        let error = error(attempts[0].status);
        self.answer(request, part.reply.len(), |kept, out| {
            out.raw(error.unwrap_or_else(|| &kept[part.reply.clone()]))
        });
        let reply = error.unwrap_or_else(|| &self.channels.kept[part.reply.clone()]);
        match (&request.kind, reply, &mut self.session.proxy) {
            (Kind::Exec(Some(db)), [b'*', b'0'..=b'9', ..], Some(proxy)) => {
                self.session.db = *db;
                proxy.is_synced = false;
            }
            // Whether the owner has run the SELECT or not, the client stays in its database.
            (Kind::Exec(Some(_)), ..) => self.channels.reset_sessions(),
            (Kind::Publish(lengths), [b':', ..], _) => {
                let message = arguments(&all.bytes[part.bytes.clone()], *lengths);
                self.channels.host.notify(Event::Published(part.message_id, message));
            }
            (Kind::Watch, reply, Some(proxy)) if reply.starts_with(b"+") || error.is_some() => {
                proxy.watch = Some(attempts[0].slot);
            }
            _ => {}
        }
    }

    /// Sends the round's one command to the nodes of a scope.
    pub(super) async fn gather(&mut self, round: &Round, scope: Scope) -> Result<Exchange<FanOut>, Closed> {
        let job = FanOut::new(scope, &round.parts.bytes, round.parts.attempts[0].writes, self.is_insync());
        self.finish(Exchange::new(job, &self.channels.host, waits(&round.requests[0].kind))).await
    }

    pub(super) async fn fan_out(&mut self, round: &Round) -> Result<(), Closed> {
        let request = &round.requests[0];
        let (scope, how) = match (&request.kind, request.kind.targets()) {
            (Kind::Scan(args), _) => (Scope::Scan(args.clone()), None),
            (_, Some((Targets::Slots, how))) => (Scope::Slots, Some(how)),
            (_, Some((Targets::Written, how))) => (Scope::Written, Some(how)),
            (_, Some((Targets::Members, how))) => (Scope::Members, Some(how)),
            (_, targets) => (Scope::Primaries, targets.map(|(_, how)| how)),
        };
        let exchange = self.gather(round, scope).await?;
        match &exchange.job.result {
            Gathered::NotRun => self.fail(request, false),
            Gathered::Uncertain => self.fail(request, true),
            Gathered::WritesLost(replies) => self.answer(request, 0, |kept, out| {
                out.raw(if kept[replies[0].start] == b':' { b":0\r\n" } else { b"*2\r\n:0\r\n:0\r\n" })
            }),
            Gathered::Replies(replies) => self.answer(request, self.channels.kept.len(), |kept, out| {
                let replies: Vec<_> = replies.iter().map(|reply| &kept[reply.clone()]).collect();
                let pick = clock::since_epoch().subsec_micros() as usize;
                match how {
                    Some(how) => merge(how, &[], &replies, round.parts.attempts[0].writes, pick, out),
                    None => scan::merge(exchange.routes(), &replies, out),
                }
            }),
        }
        Ok(())
    }

    /// `CLIENT POSITION`.
    async fn position(&mut self, request: &Request) -> Result<(), Closed> {
        self.finish(Exchange::without_refresh(Position::Requested, &self.channels.host)).await?;
        match self.channels.position() {
            Some(token) => self.answer(request, 0, |_, out| out.bulk(token.to_string().as_bytes())),
            None => self.fail(request, false),
        }
        Ok(())
    }
}

#[inline]
fn waits(kind: &Kind) -> Option<Waits> {
    if let Kind::Blocking = kind {
        Some(Waits::ForKeys)
    } else {
        matches!(kind, Kind::FanOut(Targets::Written, _)).then_some(Waits::ForReplicas)
    }
}

/// The channel and the message of an encoded PUBLISH, given their lengths.
fn arguments(request: &[u8], [channel, message]: [usize; 2]) -> [&[u8]; 2] {
    let message_start = request.len() - "\r\n".len() - message;
    let digits = message.max(1).ilog10() as usize + 1;
    let channel_end = message_start - "\r\n$\r\n".len() - digits;
    [&request[channel_end - channel..channel_end], &request[message_start..][..message]]
}

#[cfg(test)]
mod tests {
    use nuthatch_proto::resp::encode_request;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn the_arguments_are_found_by_their_lengths(channel in "[a$\r\n]{0,12}", message in "[b$\r\n]{0,120}") {
            let words = [channel.as_bytes(), message.as_bytes()];
            let mut request = Vec::new();
            encode_request(&mut request, &[&b"publish"[..], words[0], words[1]]);
            prop_assert_eq!(arguments(&request, words.map(<[u8]>::len)), words);
        }
    }
}
