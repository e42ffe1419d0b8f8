//! The only door to data: 16,384 slots, each behind its own lock, with a table for each database that has keys in it.
//!
//! A command never sees a lock. The engine locks the slots of its keys (`engine::locked`) and lends them to the handler, which
//! reads and changes keys through that loan; so a transaction locks the union of its slots once and runs many handlers.
//! Locks are always taken in ascending order of slot.
//!
//! [`slot`] is a slot's lock, gate and counts, [`table`] its hash table, [`entry`] one key with its value and deadline,
//! [`stamp`] and [`standing`] say when or how often it was used, [`cells`] all slots, [`occupied`] which of them may have keys, [`reclaim`]
//! what is gone and not freed yet.

pub(crate) mod account;
pub(crate) mod attention;
pub(crate) mod cells;
pub(crate) mod codec;
pub(crate) mod compression;
pub(crate) mod context;
pub(crate) mod density;
pub(crate) mod effect;
pub(crate) mod entry;
pub(crate) mod indexes;
pub(crate) mod journal;
pub(crate) mod key_hash;
pub(crate) mod mark;
pub(crate) mod meter;
pub(crate) mod module_tuning;
pub(crate) mod occupied;
pub(crate) mod reclaim;
pub(crate) mod shared;
pub(crate) mod slot;
pub(crate) mod stamp;
pub(crate) mod standing;
pub(crate) mod table;
pub(crate) mod text;
pub(crate) mod touched;
pub(crate) mod trace;
pub(crate) mod tuning;
pub(crate) mod waiter;
pub(crate) mod weights;
pub(crate) mod wheels;
