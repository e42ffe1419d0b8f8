//! Default settings leak nothing, lose nothing and give no wrong result.

mod access;
mod replies;
mod restarts;
