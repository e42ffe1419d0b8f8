//! The error with which a cluster refuses a link from another generation.
//!
//! Its text is part of the protocol: every release with standbys tells its generation only in this way.

use super::pair::Pair;

const ROLE: &str = "the peer's role is ";
const GENERATION: &str = " in generation ";

/// What a cluster with this pair tells a caller of that generation.
pub fn refusal_text(pair: &Pair, caller: u64) -> String {
    format!(
        "{ROLE}{}{GENERATION}{}, and this cluster is{GENERATION}{caller}",
        pair.role.name(),
        pair.generation
    )
}

/// The generation of the cluster that sent a [`refusal_text`].
pub fn generation_in_refusal(text: &str) -> Option<u64> {
    let (_role, rest) = text.strip_prefix(ROLE)?.split_once(GENERATION)?;
    rest.split_once(',')?.0.parse().ok().filter(|generation| *generation < u64::MAX)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::standby::pair::Role;

    #[test]
    fn the_refusal_of_cluster_version_4_stays_readable() {
        let text = "the peer's role is active in generation 3, and this cluster is in generation 1";
        assert_eq!(generation_in_refusal(text), Some(3));
        assert_eq!(refusal_text(&Pair { role: Role::Active, generation: 3, ..Pair::default() }, 1), text);
        assert_eq!(generation_in_refusal("the peer speaks standby protocol 2, not 1"), None);
    }

    proptest! {
        #[test]
        fn a_refusal_tells_its_own_generation_or_none(generation in 0..u64::MAX, caller: u64, cut in 0..70_usize) {
            let text = refusal_text(&Pair { generation, ..Pair::default() }, caller);
            prop_assert_eq!(generation_in_refusal(&text), Some(generation));
            prop_assert!(generation_in_refusal(&text[..cut]).is_none_or(|told| told == generation));
        }
    }
}
