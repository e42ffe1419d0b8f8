//! Makes one section of INFO from those of several nodes.
//!
//! Numbers are added unless a rule names them, so a new counter needs no change here. Text is the first node's. The parts of a
//! value such as `keys=1,expires=0` follow the same rules as fields.

use std::collections::HashMap;

use super::human;

/// The names and values in some lines of INFO.
pub(super) fn fields(lines: &str) -> impl Iterator<Item = (&str, &str)> {
    lines.lines().filter_map(|line| line.split_once(':'))
}

/// One value for each name.
pub(super) fn merge<'a>(fields: impl Iterator<Item = (&'a str, &'a str)>) -> Vec<(&'a str, String)> {
    let columns = Columns::new(fields);
    let mut merged: Vec<_> = columns.names.iter().map(|&name| (name, columns.field(name))).collect();
    merged.sort_by_key(|(name, _)| name.strip_prefix("db").and_then(|db| db.parse::<u32>().ok()));
    merged
}

#[derive(Default)]
struct Columns<'a> {
    /// In the order of their first appearance.
    names: Vec<&'a str>,
    values: HashMap<&'a str, Vec<&'a str>>,
}

impl<'a> Columns<'a> {
    fn new(fields: impl Iterator<Item = (&'a str, &'a str)>) -> Self {
        let mut columns = Self::default();
        for (name, value) in fields {
            let values = columns.values.entry(name).or_default();
            columns.names.extend(values.is_empty().then_some(name));
            values.push(value);
        }
        columns
    }

    fn field(&self, name: &str) -> String {
        let parts = self.values[name].iter().flat_map(|value| value.split(','));
        let mut parts = Self::new(parts.filter_map(|part| part.split_once('=')));
        if parts.names.is_empty() {
            return self.value(name);
        }
        if name.contains("_distrib_") {
            parts.names.sort_by_key(|bin| ("KMGTPE".find(|unit| bin.ends_with(unit)), bin.len(), *bin));
        }
        Vec::from_iter(parts.names.iter().map(|part| format!("{part}={}", parts.value(part)))).join(",")
    }

    /// The merged number, in the format of the first node's.
    fn value(&self, name: &str) -> String {
        if let Some(bytes) = name.strip_suffix("_human") {
            return human(self.number(bytes) as u64);
        }
        let first = self.values[name][0];
        let digits = first.trim_end_matches('%');
        if digits.parse::<f64>().is_err() {
            return first.to_owned();
        }
        let decimals = digits.split_once('.').map_or(0, |(_, decimals)| decimals.len().min(9));
        format!("{:.decimals$}{}", self.number(name), &first[digits.len()..])
    }

    fn numbers(&self, name: &str) -> impl Iterator<Item = f64> {
        self.values.get(name).into_iter().flatten().filter_map(|value| value.parse().ok())
    }

    fn number(&self, name: &str) -> f64 {
        let sum = |name| self.numbers(name).sum::<f64>();
        let ratio = |whole, part| sum(whole) / sum(part).max(1.0);
        let mean_by = |weights| {
            let products =
                self.numbers(name).zip(self.numbers(weights)).map(|(value, weight)| value * weight);
            products.sum::<f64>() / sum(weights).max(1.0)
        };
        match name {
            "used_memory_peak_perc" => 100.0 * ratio("used_memory", "used_memory_peak"),
            "used_memory_dataset_perc" => {
                100.0 * sum("used_memory_dataset")
                    / (sum("used_memory") - sum("used_memory_startup")).max(1.0)
            }
            "allocator_frag_ratio" => ratio("allocator_active", "allocator_allocated"),
            "allocator_rss_ratio" => ratio("allocator_resident", "allocator_active"),
            "rss_overhead_ratio" => ratio("used_memory_rss", "allocator_resident"),
            "mem_fragmentation_ratio" => ratio("used_memory_rss", "used_memory"),
            "avg_pipeline_length" => ratio("avg_pipeline_length_sum", "avg_pipeline_length_cnt"),
            "usec_per_call" => ratio("usec", "calls"),
            "avg_ttl" => mean_by("expires"),
            "instantaneous_eventloop_duration_usec" => mean_by("instantaneous_eventloop_cycles_per_sec"),
            // One shard without a limit leaves the whole without one.
            "maxmemory" | "memory_limit" | "mem_data_limit"
                if self.numbers(name).any(|limit| limit == 0.0) =>
            {
                0.0
            }
            "maxclients" | "lua_memory_limit" | "eviction_enabled" | "paused_timeout_milliseconds" => {
                self.numbers(name).next().unwrap_or_default()
            }
            _ if name.ends_with("_perc") => sum(name) / self.numbers(name).count().max(1) as f64,
            _ if takes_largest(name) => self.numbers(name).reduce(f64::max).unwrap_or_default(),
            _ => sum(name),
        }
    }
}

/// Extremes, times and percentiles, and counts of things that several primaries have copies of.
fn takes_largest(name: &str) -> bool {
    const PREFIXES: [&str; 4] = ["client_recent_max_", "current_", "latest_", "number_of_"];
    const SUFFIXES: [&str; 8] = [
        "_max",
        "_main_thread",
        "_peak_time",
        "_age_seconds",
        "_running",
        "_channels",
        "_patterns",
        "_prefixes",
    ];
    PREFIXES.iter().any(|prefix| name.starts_with(prefix))
        || SUFFIXES.iter().any(|suffix| name.ends_with(suffix))
        || matches!(name.as_bytes(), [b'p', b'0'..=b'9', ..])
}
