//! What a connection demands of its reads (`CLIENT STALENESS`, `CLIENT AFTER`), and how far its writes go (`CLIENT POSITION`).

use std::sync::Arc;

use nuthatch_cluster::replication::answer::Stake;
use nuthatch_cluster::replication::disk::Label;
use nuthatch_cluster::standby::history;
use nuthatch_proto::ids::{ReplicationOffset, Timestamp};
use nuthatch_proto::position::Token;

use super::Node;

#[derive(Debug, Default)]
pub(crate) struct ReadConditions {
    /// In milliseconds.
    pub(crate) staleness: Option<u32>,
    pub(crate) after: Option<Box<After>>,
}

#[derive(Debug)]
pub(crate) struct After {
    pub(crate) token: Token,
    /// When the one wait for this token ends, once it has begun.
    pub(crate) timeout: Option<Timestamp>,
}

impl ReadConditions {
    #[inline]
    pub(crate) fn any(&self) -> bool {
        self.staleness.is_some() || self.after.is_some()
    }

    pub(crate) fn token(&self) -> Option<&Token> {
        self.after.as_ref().map(|after| &after.token)
    }

    pub(crate) fn set_token(&mut self, token: Option<Token>) {
        self.after = token.map(|token| Box::new(After { token, timeout: None }));
    }
}

/// The end of a connection's last write. A primary without replicas records none.
#[derive(Debug, Default)]
pub(crate) struct LastWrite {
    /// [`Stake::reign`] at that time, which tells cheaply whether the label is still current.
    epoch: u64,
    label: Option<Arc<Label>>,
    offset: ReplicationOffset,
}

impl LastWrite {
    /// Records the writes that a commit condition is for. They must be in the log.
    #[inline]
    pub(crate) fn note(&mut self, node: &Node, condition: Option<Stake>) {
        let Some((condition, cluster)) = condition.filter(|it| it.wrote).zip(node.cluster.as_ref()) else {
            return;
        };
        let offset = condition.offset.min(node.effects.log.tip());
        if self.epoch == condition.reign {
            self.offset = self.offset.max(offset);
            return;
        }
        let label = cluster.replication().freshness.label().clone();
        // Otherwise the label may be a successor's.
        if cluster.replication().reign.commit(condition.reign).is_some() {
            *self = Self { epoch: condition.reign, label, offset };
        } else if cluster.replication().reign.was_handed_over(condition.reign) {
            // The writes are acknowledged all the same. Without a record, a token covers all that this node has.
            *self = Self::default();
        }
    }

    pub(crate) fn is_recorded(&self) -> bool {
        self.label.is_some()
    }

    /// Its token. Without a recorded write, one for all that the node has.
    pub(crate) fn token(&self, node: &Node) -> Token {
        let Some(cluster) = &node.cluster else { return Token::default() };
        // A replica is about to be asked for these writes.
        cluster.replication().reign.hurry();
        let (end, current) = (node.effects.log.tip(), cluster.replication().freshness.label());
        let point = match &self.label {
            Some(label) => label.point(self.offset),
            None => current.as_ref().and_then(|label| label.point(end)),
        };
        history::token(&cluster.view().topology, point)
    }
}
