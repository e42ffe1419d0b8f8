//! What the benches share. Numbers come from the benches and programs beside this library; see README.md.
//!
//! [`workload`] draws keys, values and requests; [`local`] runs requests on an engine in this process; [`server`]
//! starts, watches and ends servers; [`load`] drives them with redis-benchmark;
//! [`cluster`] joins them; [`footprint`] fills them; [`report`] writes the tables and the chart.

pub mod cluster;
pub mod footprint;
pub mod load;
pub mod local;
pub mod report;
pub mod server;
pub mod workload;
