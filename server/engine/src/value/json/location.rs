//! A resolved path: the names and indexes that lead to one value.
//!
//! A step is a kind, a big-endian 32-bit index or length, and the name if it has one. In byte order, a value thus comes
//! right before its descendants, and elements come in the order of their indexes. Changes store these bytes.

use smallvec::SmallVec;

const INDEX: u8 = 0;
const NAME: u8 = 1;
const HEAD_LEN: usize = 5;

#[derive(Debug, Clone, Copy)]
pub(crate) enum Step<'a> {
    Index(usize),
    Name(&'a [u8]),
}

impl Step<'_> {
    pub(super) fn encoded_len(self) -> usize {
        match self {
            Self::Index(_) => HEAD_LEN,
            Self::Name(name) => HEAD_LEN + name.len(),
        }
    }
}

/// The default is the root.
#[derive(Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Location(SmallVec<[u8; 96]>);

impl Clone for Location {
    // The derived one copies byte by byte.
    #[inline]
    fn clone(&self) -> Self {
        Self(SmallVec::from_slice(&self.0))
    }
}

impl Location {
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let location = Self(SmallVec::from_slice(bytes));
        let is_text = |step: &Step<'_>| !matches!(step, Step::Name(name) if str::from_utf8(name).is_err());
        let valid: usize = location.steps().take_while(is_text).map(Step::encoded_len).sum();
        (valid == bytes.len()).then_some(location)
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.0
    }

    #[inline]
    pub(super) fn push(&mut self, step: Step<'_>) {
        let (kind, number, name): (_, _, &[u8]) = match step {
            Step::Index(index) => (INDEX, index, &[]),
            Step::Name(name) => (NAME, name.len(), name),
        };
        let [a, b, c, d] = (number as u32).to_be_bytes();
        self.0.extend_from_slice(&[kind, a, b, c, d]);
        if !name.is_empty() {
            self.0.extend_from_slice(name);
        }
    }

    /// Removes the last step, which is this one.
    #[inline]
    pub(super) fn pop(&mut self, step: Step<'_>) {
        self.0.truncate(self.0.len() - step.encoded_len());
    }

    /// The path that selects it.
    pub(crate) fn to_path(&self) -> Vec<u8> {
        let mut path = b"$".to_vec();
        for step in self.steps() {
            path.push(b'[');
            match step {
                Step::Index(index) => path.extend(itoa::Buffer::new().format(index).bytes()),
                Step::Name(name) => {
                    path.push(b'"');
                    for &byte in name {
                        // Redis knows no other escapes.
                        path.extend(matches!(byte, b'"' | b'\\').then_some(b'\\'));
                        path.push(byte);
                    }
                    path.push(b'"');
                }
            }
            path.push(b']');
        }
        path
    }

    /// The container's location and the step from there.
    pub(crate) fn split_last(&self) -> Option<(Self, Step<'_>)> {
        let last = self.steps().last()?;
        let mut parent = self.clone();
        parent.pop(last);
        Some((parent, last))
    }

    pub(crate) fn child(&self, step: Step<'_>) -> Self {
        let mut child = self.clone();
        child.push(step);
        child
    }

    #[inline]
    pub(crate) fn steps(&self) -> impl Iterator<Item = Step<'_>> {
        let mut rest = self.bytes();
        std::iter::from_fn(move || {
            let [kind, number @ ..]: [u8; HEAD_LEN] = rest.split_off(..HEAD_LEN)?.try_into().ok()?;
            let number = u32::from_be_bytes(number) as usize;
            match kind {
                INDEX => Some(Step::Index(number)),
                NAME => rest.split_off(..number).map(Step::Name),
                _ => None,
            }
        })
    }
}
