//! Moves a client's subscriptions and watched keys to a new primary of the single layout.
//!
//! That primary holds writes meanwhile, so the client misses nothing. A subscriber that arrives after the hold is disconnected.

use nuthatch_proto::ids::{Epoch, NodeId};
use nuthatch_proto::resp::args::OwnedArgs;

use super::channel::Outcome;
use super::channels::Watch;
use super::exchange::RETRY_DELAY;
use super::{Attached, Channels, Event, Halt, Host, Routes};
use crate::forwarding::control::Control;
use crate::forwarding::receipts::ShardEpoch;
use crate::forwarding::replies::{elements, string};
use crate::replication::timing::Time;

pub(super) struct Move {
    primary: NodeId,
    epoch: Epoch,
    /// The request that restores the watched keys.
    watch: Option<Vec<u8>>,
    stage: Stage,
}

/// Each stage has the index of the channel that it uses.
#[derive(Clone, Copy)]
enum Stage {
    /// The primary that has handed over sends its last messages, and the watched keys.
    Detaching {
        index: usize,
        old: Epoch,
    },
    Detached,
    /// The new primary says whether it still held writes when the subscriptions arrived.
    Confirming {
        index: usize,
    },
    /// It confirms the subscriptions.
    Subscribing {
        index: usize,
    },
    Watching {
        index: usize,
        deadline: Time,
    },
    /// It does not serve yet.
    Waiting {
        index: usize,
        deadline: Time,
        until: Time,
    },
}

impl Stage {
    fn subscribed(index: usize, now: Time, routes: &Routes) -> Self {
        Self::Waiting { index, deadline: now.after(routes.topology.timings().lease_ms), until: now }
    }
}

impl Move {
    /// Has the channels follow the routes. Returns the move that this needs, if any.
    #[inline]
    pub(super) fn begin<H: Host>(channels: &mut Channels<H>, routes: &Routes) -> Option<Box<Self>> {
        let Some((primary, epoch)) = routes.sole_primary.filter(|_| channels.attached_kind().is_some())
        else {
            channels.set_attachment(None);
            channels.refresh(routes);
            return None;
        };
        if channels.attachment.is_none_or(|(at, _)| at == epoch && channels.attached().is_some()) {
            channels.refresh(routes);
            // The client's own request confirms its first attachment.
            if channels.attachment.is_none() || channels.attached().is_some() {
                channels.attach(routes, primary, epoch);
                return None;
            }
        }
        let mut stage = Stage::Detached;
        if let Some(index) = channels.attached()
            && let Some(old) = channels.open[index].role.epoch().filter(|old| routes.has_handed_over(old))
        {
            channels.open[index].send(&Control::Detach.encode(), 1);
            stage = Stage::Detaching { index, old: old.epoch };
        }
        Some(Box::new(Self { primary, epoch, watch: None, stage }))
    }

    /// Whether a subscriber can have missed messages unless the new primary still holds writes.
    fn needs_hold<H: Host>(&self, channels: &Channels<H>, routes: &Routes) -> Result<bool, Halt> {
        let Some((old, Attached::Subscriptions)) = channels.attachment else { return Ok(false) };
        if !channels.profile.is_subscribed {
            return Ok(false);
        }
        let was_paused = channels.paused_in.is_some();
        let is_planned = routes
            .epoch_of(self.primary)
            .is_some_and(|shard| routes.is_lossless_since(&ShardEpoch { epoch: old, ..shard }));
        // A primary in between may have taken writes. Only planned failovers follow each other faster than a running node moves.
        if self.epoch.0 > old.0 + 1 && (was_paused || !is_planned) {
            return Err(Halt::Disconnect);
        }
        // In the same epoch, the new channel's probe finds out whether the primary has kept serving.
        Ok(self.epoch != old)
    }

    /// Ends when the state has moved or the new primary has failed. The next attempt repeats a move that failed.
    pub(super) fn step<H: Host>(&mut self, channels: &mut Channels<H>, routes: &Routes) -> Result<(), Halt> {
        loop {
            self.stage = match self.stage {
                Stage::Detaching { index, old } => {
                    if let Outcome::Answered(reply) = channels.receive(index)? {
                        channels.host.notify(Event::MessagesComplete(old));
                        let keys: OwnedArgs = elements(&channels.kept[reply]).map(string).collect();
                        if channels.watch == Watch::At(channels.open[index].node)
                            && !keys.as_args().is_empty()
                        {
                            self.watch = Some(Control::Watch(old, keys.as_args()).encode());
                        }
                    }
                    Stage::Detached
                }
                Stage::Detached => {
                    channels.refresh(routes);
                    let needs_hold = self.needs_hold(channels, routes)?;
                    let index = channels.to(routes, self.primary);
                    // Right behind the subscriptions, so that the client gets no message from after a gap.
                    if needs_hold {
                        channels.open[index].send(&Control::Holds(self.epoch).encode(), 1);
                    }
                    channels.open[index].send(&Control::Check(None).encode(), 1);
                    if needs_hold { Stage::Confirming { index } } else { Stage::Subscribing { index } }
                }
                Stage::Confirming { index } => {
                    if channels.receive(index)? == Outcome::NotRun && !channels.open[index].has_ended() {
                        return Err(Halt::Disconnect);
                    }
                    Stage::Subscribing { index }
                }
                Stage::Subscribing { index } => {
                    let Outcome::Answered(_) = channels.receive(index)? else {
                        channels.refresh(routes);
                        return Ok(());
                    };
                    channels.paused_in.take_if(|paused_in| *paused_in != self.epoch);
                    Stage::subscribed(index, channels.host.now(), routes)
                }
                Stage::Waiting { index, deadline, until } => {
                    let now = channels.host.now();
                    let Some(watch) = self.watch.as_ref().filter(|_| now < deadline) else { break };
                    if now < until {
                        return Err(Halt::Until(until));
                    }
                    channels.open[index].send(watch, 1);
                    Stage::Watching { index, deadline }
                }
                Stage::Watching { index, deadline } => {
                    if let Outcome::Answered(_) = channels.receive(index)? {
                        channels.watch = Watch::At(self.primary);
                        break;
                    }
                    if channels.open[index].has_ended() {
                        channels.refresh(routes);
                        return Ok(());
                    }
                    Stage::Waiting { index, deadline, until: channels.host.now().after(RETRY_DELAY.start) }
                }
            };
        }
        channels.attach(routes, self.primary, self.epoch);
        channels.refresh(routes);
        Ok(())
    }
}
