//! How a command and its reply ask for memory. A failed allocation aborts the process, so they ask before a large one.

/// What memory is asked for. The server decides by it what happens if the memory is not free.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// A result that a command builds before its first write, and one copy of it.
    Result,
    /// A reply under a slot's lock, of a command that can run again.
    ReadReply,
    /// A reply under a slot's lock, of a command that cannot.
    WriteReply,
    /// The reply of a script or transaction, between its commands.
    AtomicReply,
    /// The reply of a command that locks no slot.
    NodeReply,
}

/// The memory of the running request. An error is how many bytes the request would have taken in all.
pub trait Memory {
    /// Asks for so many more bytes.
    fn reserve(&self, bytes: usize, purpose: Purpose) -> Result<(), usize>;

    /// Precedes a write that will need up to `most` bytes. Finding the `exact` number may take a pass over its elements.
    /// Fails only if the command is to run again once they are free.
    fn announce(&self, _most: usize, _exact: &dyn Fn() -> usize) -> Result<(), usize> {
        Ok(())
    }

    /// The reply lists this key. A script may go on to use it, so it must not be evicted for the script's own memory.
    fn note_listed(&self, _key: &[u8]) {}
}

/// Grants the amounts that the function accepts, for any purpose.
impl<F: Fn(usize) -> bool> Memory for F {
    fn reserve(&self, bytes: usize, _: Purpose) -> Result<(), usize> {
        if self(bytes) { Ok(()) } else { Err(bytes) }
    }
}
