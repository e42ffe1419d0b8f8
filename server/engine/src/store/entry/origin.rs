//! What a string's header remembers of its past: how it came to be, and for a Memcached item whether it was read.

use nuthatch_proto::item;

use super::{COMPRESSED, COMPUTED, EDITED, Entry, Header, Origin, ValueRef};

impl Entry {
    /// How the string came to be what it is.
    pub(crate) fn origin(&self) -> Origin {
        let form = self.header().form;
        match (form & EDITED != 0, form & COMPUTED != 0) {
            (false, false) => Origin::Given,
            (true, false) => Origin::Edited,
            (false, true) => Origin::Computed,
            (true, true) => Origin::Copied,
        }
    }

    /// Whether a Memcached item was read since it was stored on this node.
    pub(crate) fn was_fetched(&self) -> bool {
        self.header().form & COMPUTED != 0
    }

    /// Notes a read, if the entry may be a Memcached item.
    #[inline]
    pub(crate) fn note_fetch(&mut self) {
        let header = self.header();
        let may_be_item = || match self.value() {
            ValueRef::String(_) if header.form & COMPRESSED != 0 => true,
            ValueRef::String(string) => string.bytes().first() == Some(&item::MAGIC[0]),
            ValueRef::Object(_) | ValueRef::Module(_) | ValueRef::CompressedHash(_) => false,
        };
        if header.form & (EDITED | COMPUTED) == 0 && may_be_item() {
            self.write_header(Header { form: header.form | COMPUTED, ..header });
        }
    }

    /// Says how the string came to be.
    pub(crate) fn set_origin(&mut self, origin: Origin) {
        let header = self.header();
        let bits = match origin {
            Origin::Given => 0,
            Origin::Edited => EDITED,
            Origin::Computed => COMPUTED,
            Origin::Copied => EDITED | COMPUTED,
        };
        self.write_header(Header { form: header.form & !(EDITED | COMPUTED) | bits, ..header });
    }
}
