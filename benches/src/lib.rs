//! The benchmark program `compare`, and what the criterion benches share with it. README.md lists the measurements.
//!
//! [`suites`] measures, and [`report`] writes the tables and the chart. [`server`] starts and watches servers, [`cluster`] joins
//! them, and [`load`] drives them with redis-benchmark. [`local`] and [`hit_ratio`] run an engine in this process.
//! [`counters`] counts instead of timing, which [`instructions`] does for CI. [`insight`] checks the predicted hit ratios.
#![expect(clippy::print_stdout, reason = "a report is what this program is for")]

pub mod cluster;
mod counters;
pub mod floor;
pub mod hit_ratio;
pub mod insight;
pub mod instructions;
pub mod load;
pub mod local;
pub mod report;
pub mod server;
pub mod suites;
pub mod workload;
