//! The messages of `standby.proto`. Their methods are in the modules that re-export them.

use super::checkpoint::State;

nuthatch_proto::standby_messages!();
