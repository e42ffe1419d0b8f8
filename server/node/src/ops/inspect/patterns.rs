//! Divides key names into groups: by the patterns of `key-groups`, or by a tree that is learned from a sample of names.
//!
//! A name is a row of tokens: runs of letters and digits, and single other bytes. The tree keeps a token that enough names
//! share at that position. Any other becomes `*`, which runs to the next separator.

use std::collections::{BTreeMap, VecDeque};

use nuthatch_engine::insight::NAME_HEAD;
use nuthatch_proto::glob::{self, Case};

const SEPARATORS: &[u8] = b":/|}";
/// A token needs one in this many of all names, and at least [`NAMES_MIN`].
const SHARE_MIN: usize = 100;
const NAMES_MIN: usize = 16;
/// Bounds the memory of the tree, whatever the names are.
const BRANCHES_MAX: usize = 256;

#[derive(Debug)]
pub(super) enum Patterns {
    /// Globs. Keys that match none are in a last group.
    Named(Vec<String>),
    /// The root is first. Each branch has two groups: the names that end there, and those that go on in another way.
    Learned(Vec<Branch>),
}

#[derive(Debug, Default)]
pub(super) struct Branch {
    parent: usize,
    /// `None` for `*`.
    token: Option<Box<[u8]>>,
    /// The one for `*` is last.
    children: std::ops::Range<usize>,
}

/// Bytes beyond ASCII count as letters, so that a token does not end within a character.
fn is_letter_or_digit(byte: &u8) -> bool {
    byte.is_ascii_alphanumeric() || !byte.is_ascii()
}

fn first_token(name: &[u8]) -> &[u8] {
    let len = name.iter().take_while(|byte| is_letter_or_digit(byte)).count();
    &name[..len.max(1).min(name.len())]
}

/// What follows a `*` at the start of a name that is not empty.
fn after_wildcard(name: &[u8]) -> &[u8] {
    let len = name.iter().skip(1).take_while(|byte| !SEPARATORS.contains(byte)).count();
    &name[1 + len..]
}

/// The part of a name that the tree sees. The simulation's logs lack what follows in a long name.
fn head(name: &[u8]) -> &[u8] {
    &name[..name.len().min(NAME_HEAD)]
}

impl Patterns {
    pub(super) fn learn(mut names: Vec<&[u8]>) -> Self {
        // A hot key may have been drawn many times.
        names.sort_unstable();
        names.dedup();
        for name in &mut names {
            *name = head(name);
        }
        let names_min = NAMES_MIN.max(names.len() / SHARE_MIN);
        let mut tree = vec![Branch::default()];
        let mut pending = VecDeque::from([(0, names)]);
        while let Some((parent, names)) = pending.pop_front() {
            let follows_separator =
                tree[parent].token.as_deref().is_some_and(|token| SEPARATORS.contains(&token[0]));
            let total = names.len();
            let mut children = BTreeMap::<&[u8], usize>::new();
            for name in names.iter().filter(|name| !name.is_empty()) {
                *children.entry(first_token(name)).or_default() += 1;
            }
            children.retain(|&token, &mut count| {
                // Such a token is probably an id, or the start of one in base 64.
                let is_like_id = token.iter().any(u8::is_ascii_digit)
                    || (follows_separator && matches!(token, b"-" | b"_" | b"+"));
                token != b"*" && count >= names_min && (!is_like_id || count * 10 >= total * 9)
            });
            let mut rests = BTreeMap::<Option<&[u8]>, Vec<&[u8]>>::new();
            for name in names.into_iter().filter(|name| !name.is_empty()) {
                let token = Some(first_token(name)).filter(|token| children.contains_key(token));
                let rest = token.map_or_else(|| after_wildcard(name), |token| &name[token.len()..]);
                rests.entry(token).or_default().push(rest);
            }
            let first = tree.len();
            for (token, rests) in rests.into_iter().rev() {
                let is_doubled_wildcard = token.is_none() && parent > 0 && tree[parent].token.is_none();
                if rests.len() >= names_min && !is_doubled_wildcard && tree.len() < BRANCHES_MAX {
                    pending.push_back((tree.len(), rests));
                    tree.push(Branch { parent, token: token.map(Into::into), children: 0..0 });
                }
            }
            tree[parent].children = first..tree.len();
        }
        Self::Learned(tree)
    }

    pub(super) fn group_of(&self, mut name: &[u8]) -> usize {
        let tree = match self {
            Self::Named(globs) => {
                let matches = |glob: &String| glob::matches(glob.as_bytes(), name, Case::Sensitive);
                return globs.iter().position(matches).unwrap_or(globs.len());
            }
            Self::Learned(tree) => tree,
        };
        let is_cut = name.len() > NAME_HEAD;
        name = head(name);
        let mut branch = 0;
        while !name.is_empty() {
            let token = first_token(name);
            let matches = |&child: &usize| tree[child].token.as_deref().is_none_or(|own| own == token);
            let Some(child) = tree[branch].children.clone().find(matches) else { return 2 * branch + 1 };
            name = if tree[child].token.is_some() { &name[token.len()..] } else { after_wildcard(name) };
            branch = child;
        }
        2 * branch + usize::from(is_cut)
    }

    /// Several groups can have the same pattern.
    pub(super) fn pattern(&self, group: usize) -> Vec<u8> {
        let tree = match self {
            Self::Named(globs) => return globs.get(group).map_or("*", String::as_str).into(),
            Self::Learned(tree) => tree,
        };
        let mut tokens = Vec::new();
        let mut branch = group / 2;
        while branch > 0 {
            tokens.push(tree[branch].token.as_deref().unwrap_or(b"*"));
            branch = tree[branch].parent;
        }
        tokens.reverse();
        let mut pattern = tokens.concat();
        let goes_on = group % 2 == 1;
        if goes_on && !pattern.ends_with(b"*") {
            pattern.push(b'*');
        }
        pattern
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use nuthatch_proto::splitmix;
    use proptest::prelude::*;

    use super::*;

    fn learned(styles: &[fn(u64) -> String]) -> BTreeSet<String> {
        let mut seed = 1;
        let names: Vec<_> = (0..4096).map(|n| styles[n % styles.len()](splitmix::next(&mut seed))).collect();
        let patterns = Patterns::learn(names.iter().map(String::as_bytes).collect());
        let pattern = |name: &String| patterns.pattern(patterns.group_of(name.as_bytes()));
        names.iter().map(|name| String::from_utf8(pattern(name)).unwrap()).collect()
    }

    #[test]
    fn ids_become_wildcards_and_words_stay() {
        let patterns = learned(&[
            |id| format!("user:{id}:profile"),
            |id| format!("user:{id}:cart"),
            |id| format!(":1:views.page.{id:x}"),
            |id| format!("{{tenant{id}}}:größe"),
            |id| format!("api/v2/orders/{id}"),
            |id| format!("session:{}{id}", ["-", "_", "a", "b"][id as usize % 4]),
        ]);
        let expected =
            [":1:views.page.*", "api/v2/orders/*", "session:*", "user:*:cart", "user:*:profile", "{*}:größe"];
        assert_eq!(patterns, expected.map(str::to_owned).into());
    }

    #[test]
    fn a_few_small_ids_are_not_words() {
        assert_eq!(learned(&[|id| format!("shard:{}:{id}", id % 4)]), ["shard:*:*".to_owned()].into());
    }

    #[test]
    fn a_key_is_in_the_first_named_group_that_matches() {
        let patterns = Patterns::Named(vec!["a:*:x".to_owned(), "a:*".to_owned()]);
        assert_eq!([b"a:1:x", b"a:1:y", b"b:1:x"].map(|name| patterns.group_of(name)), [0, 1, 2]);
        assert_eq!(patterns.pattern(2), b"*");
    }

    proptest! {
        #[test]
        fn a_name_matches_the_pattern_of_its_group(
            names in prop::collection::vec("[ab1:/*é-]{0,12}", 0..600),
            other in "[ab1:/*é-]{0,12}",
        ) {
            let patterns = Patterns::learn(names.iter().map(String::as_bytes).collect());
            for name in names.iter().chain([&other]).map(String::as_bytes) {
                let group = patterns.group_of(name);
                prop_assert!(group < 2 * BRANCHES_MAX);
                prop_assert!(glob::matches(&patterns.pattern(group), name, Case::Sensitive));
            }
        }
    }
}
