//! What requests of about the same cost have in common.

use std::hash::{BuildHasher, Hash};
use std::mem::discriminant;

use foldhash::fast::FixedState;

use crate::query::{Node, Pattern};
use crate::request::{Output, Request};

impl Request {
    /// A hash of the index, the kinds of clauses and steps, their fields, and `sender`. The values and the number of words do not count.
    pub fn shape(&self, sender: impl Hash) -> u64 {
        let mut features = clauses(&self.query.root);
        for leaf in &self.query.leaves {
            let expands =
                leaf.patterns.iter().any(|pattern| matches!(pattern, Pattern::Glob(_) | Pattern::Fuzzy(..)));
            features |= bit((leaf.fields.first(), expands));
        }
        if let Output::Table(pipeline) = &self.output {
            for step in &pipeline.steps {
                features |= bit(("step", discriminant(step)));
            }
        }
        let rank = self.rank.map(|sort| discriminant(&self.columns[sort.column].source));
        let size = (self.keep / 100).checked_ilog10();
        FixedState::default().hash_one((sender, self.schema.name(), features, rank, size))
    }
}

fn bit(feature: impl Hash) -> u128 {
    1 << (FixedState::default().hash_one(feature) >> 57)
}

fn clauses(node: &Node) -> u128 {
    match node {
        Node::And(nodes, _) | Node::Or(nodes) => nodes.iter().fold(0, |all, node| all | clauses(node)),
        Node::Weighted(_, inner) => clauses(inner),
        Node::Range(field, _) | Node::Radius { field, .. } | Node::Missing(field) => {
            bit((discriminant(node), field))
        }
        Node::All | Node::Nothing | Node::Not(_) | Node::Optional(_) | Node::Terms(_) | Node::Near(_) => {
            bit(discriminant(node))
        }
    }
}
