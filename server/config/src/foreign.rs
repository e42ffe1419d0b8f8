//! Lines that Redis or Valkey starts with, and that have no exact meaning here. Each is adapted or skipped with a warning.

use crate::ConfigError;
use crate::options::{self, OptionSpec, protections};
use crate::source::Line;

/// How the options of the modules in Redis's and Valkey's images begin. Each release of a module adds some.
/// Those of the LDAP module protect access, and so are errors.
const MODULE_PREFIXES: [&str; 8] = ["search-", "ts-", "bf-", "cf-", "search.", "json.", "bf.", "lua."];

/// Overwritten keys, changed types and arrays.
const MISSING_EVENT_CLASSES: [char; 3] = ['o', 'c', 'a'];

/// The longest `search-timeout`.
const HOUR_MILLISECONDS: u64 = 3_600_000;

/// Adapts the lines, and returns the warnings.
pub(crate) fn adapt(lines: &mut Vec<Line>, errors: &mut Vec<ConfigError>) -> Vec<String> {
    let mut warnings = Vec::new();
    lines.retain_mut(|line| {
        let name = line.name.to_ascii_lowercase();
        // A name near one of ours is a typing error.
        let is_ours = |prefix| options::similar(&name, 2).is_some_and(|known| known.starts_with(prefix));
        if MODULE_PREFIXES.into_iter().any(|prefix| name.starts_with(prefix) && !is_ours(prefix)) {
            warnings
                .push(format!("option '{name}' belongs to a module of Redis or Valkey, and has no effect"));
            return false;
        }
        if name == "loadmodule"
            && let Some(path) = line.words.first().filter(|path| !protections::is_bundled_module(path))
        {
            let reason = format!(
                "{}: Nuthatch loads no modules, and does not have the features of {path}",
                line.place
            );
            errors.push(ConfigError::Conflict { name: "loadmodule", reason });
        }
        let value = line.words.join(" ");
        if let Some(nearest) = nearest_value(&name, &value) {
            warnings.push(format!("option '{name}': '{value}' is not supported, so '{nearest}' applies"));
            line.words = vec![nearest];
        }
        true
    });
    warnings
}

/// What applies in place of a value that only a peer has.
fn nearest_value(name: &str, value: &str) -> Option<String> {
    let option = OptionSpec::find(name)?;
    if option == option!("maxmemory-policy") {
        let keys = value.to_ascii_lowercase().strip_suffix("-lrm")?.to_owned();
        Some(format!("{keys}-lru"))
    } else if option == option!("notify-keyspace-events") && value.contains(MISSING_EVENT_CLASSES) {
        Some(value.replace(MISSING_EVENT_CLASSES, ""))
    } else if option == option!("cluster-slot-stats-enabled") {
        let is_selection =
            value.split(' ').all(|word| ["cpu", "net", "mem"].contains(&&*word.to_ascii_lowercase()));
        is_selection.then(|| "yes".to_owned())
    } else if option == option!("search-timeout") {
        let is_supported = (1..=HOUR_MILLISECONDS).contains(&value.parse().ok()?);
        (!is_supported).then(|| HOUR_MILLISECONDS.to_string())
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use crate::Config;

    #[test]
    fn what_only_a_peer_has_starts_with_a_warning() {
        for (line, option, expected) in [
            ("--maxmemory-policy allkeys-LRM", "maxmemory-policy", "allkeys-lru"),
            ("--notify-keyspace-events KEgoc", "notify-keyspace-events", "gKE"),
            ("--cluster-slot-stats-enabled cpu net", "cluster-slot-stats-enabled", "yes"),
            ("--search-timeout 0", "search-timeout", "3600000"),
            ("--cf-initial-size 4 --search-timeout 9", "search-timeout", "9"),
            ("--json.max-path-limit 9 --bf-initial-size 9", "bf-initial-size", "9"),
        ] {
            let (config, errors) =
                Config::check(crate::Program::Server, &Vec::from_iter(line.split(' ').map(str::to_owned)));
            assert!(errors.is_empty(), "{errors:?}");
            let config = config.unwrap();
            assert_eq!((&*config.value(option), config.warnings().len()), (expected, 1), "{line}");
        }
    }
}
