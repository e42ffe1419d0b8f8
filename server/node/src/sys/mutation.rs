//! Rules of the protocol that a test takes away from a running server, to see that somebody notices.
//!
//! A build with the feature `mutations` does without the rule that the environment names (`NUTHATCH_WITHOUT=owntimer`): one of the
//! machines' and the topology's, or one that this crate keeps, which asks [`is_broken`] where it does. In any other build that is a
//! constant, and the variable means nothing.
//!
//! `.ci/mutations` has clusters of such servers do without each rule in turn. The names are in `nuthatch_cluster::mutation`.

use nuthatch_cluster::mutation::{Mutation, Rules};

/// Whether that rule is to be broken.
#[inline]
pub(crate) fn is_broken(rule: Mutation) -> bool {
    cfg!(feature = "mutations") && Rules::default().broken(rule)
}

/// Takes away what the environment names, before anything goes by it. An error is its text, if there is no such rule.
pub(crate) fn begin() -> Result<(), String> {
    let named = std::env::var_os("NUTHATCH_WITHOUT").filter(|_| cfg!(feature = "mutations"));
    let Some(name) = named else { return Ok(()) };
    let rule = name.to_str().and_then(Mutation::named);
    Rules::take_away(rule.ok_or_else(|| format!("NUTHATCH_WITHOUT: there is no rule '{}'", name.display()))?);
    Ok(())
}
