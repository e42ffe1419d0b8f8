//! One value for every option, as a text.
//!
//! The option's kind has checked the text and brought it into one form: what CONFIG GET answers and CONFIG REWRITE writes.
//! What depends on several options is checked when the typed settings are made.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use crate::error::ConfigError;
use crate::kind::Kind;
use crate::options::{self, FromValue, OptionSpec};
use crate::reference::values as expected;
use crate::source::Line;

/// The values that were given, by their option's name.
#[derive(Debug, Clone, Default)]
pub(crate) struct Values(BTreeMap<&'static str, String>);

impl Values {
    /// An option's value.
    pub(crate) fn get(&self, option: &OptionSpec) -> &str {
        self.0.get(option.name).map_or_else(|| self.default_value(option), String::as_str)
    }

    /// An option's value in the type of its field.
    pub(crate) fn parse<T>(&self, option: &OptionSpec, parse: fn(&str) -> T) -> T {
        let text = self.get(option);
        if option.is_in_dir && !text.is_empty() {
            return parse(&Path::new(self.get(option!("dir"))).join(text).to_string_lossy());
        }
        parse(text)
    }

    /// Whether the option was set, even if to its default.
    pub(crate) fn is_given(&self, option: &OptionSpec) -> bool {
        self.0.contains_key(option.name)
    }

    /// Sets an option; the error says what is wrong with the value.
    pub(crate) fn set(&mut self, option: &OptionSpec, value: &str) -> Result<(), String> {
        let value = option.kind.normalize(value, self.get(option))?;
        self.0.insert(option.name, value);
        Ok(())
    }

    /// Returns an option to its default.
    pub(crate) fn reset(&mut self, option: &OptionSpec) {
        self.0.remove(option.name);
    }

    /// Writes directories from the root on, as Redis does: nobody who asks needs to know where the process was started.
    pub(crate) fn make_paths_absolute(&mut self) {
        for option in options::all().filter(|option| option.kind == Kind::Directory) {
            let path = fs::canonicalize(self.get(option)).ok();
            // One that is no text stays as it was given.
            if let Some(path) = path.and_then(|path| path.into_os_string().into_string().ok()) {
                self.0.insert(option.name, path);
            }
        }
    }

    /// Applies one line of configuration.
    pub(crate) fn apply(&mut self, line: &Line) -> Result<(), ConfigError> {
        let Line { name, words, place } = line;
        let option = OptionSpec::find(name)
            .ok_or_else(|| ConfigError::Unknown { name: name.clone(), place: place.clone() })?;
        let kind = option.kind;
        // Redis splits the only word of such an option again, so `--save '""'` is empty.
        let splits = kind.has_words() && !matches!(kind, Kind::PerUser | Kind::PerDatabase(_));
        let inner_words = match &words[..] {
            [word] if splits => crate::words::split(word).ok(),
            _ => None,
        };
        let value = match &inner_words.as_ref().unwrap_or(words)[..] {
            // Several lines of `save` add up, and the first replaces the default.
            words if kind == Kind::Save && self.is_given(option) => save_line(self.get(option), words),
            words if matches!(kind, Kind::PerUser | Kind::PerDatabase(_)) => {
                format!("{} {}", self.get(option), words.join(" "))
            }
            words if kind.has_words() => words.join(" "),
            [value] => value.clone(),
            _ => return Err(ConfigError::Words { name: name.clone(), place: place.clone() }),
        };
        let (name, place) = (name.clone(), place.clone());
        self.set(option, &value).map_err(|reason| {
            let reason = format!("{reason}; expected {}", expected(kind).replace('`', "'"));
            ConfigError::Invalid { name, value, reason, place }
        })
    }

    /// Gives a proxy-only node its own defaults. It has `databases` in either layout, because it learns the layout later.
    pub(crate) fn apply_proxy_only_defaults(&mut self) {
        if !self.parse(option!("proxy-only"), bool::from_value) {
            return;
        }
        let databases = self.get(option!("databases")).to_owned();
        for (option, value) in [
            (option!("cluster-enabled"), "yes"),
            (option!("io-threads"), "1"),
            (option!("cluster-databases"), &databases),
        ] {
            if !self.is_given(option) {
                let _ = self.set(option, value);
            }
        }
    }
}

fn save_line(current: &str, words: &[String]) -> String {
    let added = words.join(" ");
    if added.trim().is_empty() || current.is_empty() { added } else { format!("{current} {added}") }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use super::*;
    use crate::Settings;
    use crate::error::Place;

    fn values(lines: &[&str]) -> Result<Values, String> {
        let mut values = Values::default();
        for line in lines {
            let mut words = line.split(' ').map(str::to_owned);
            let name = words.next().unwrap_or_default();
            let line = Line { name, words: words.collect(), place: Place::Arguments };
            values.apply(&line).map_err(|error| error.to_string())?;
        }
        Settings::new(&values).map_err(|error| error.to_string())?;
        Ok(values)
    }

    #[track_caller]
    fn check(lines: &[&str], name: &'static str, expected: &str) {
        assert_eq!(values(lines).expect("valid").get(OptionSpec::find(name).expect("an option")), expected);
    }

    #[track_caller]
    fn refused(lines: &[&str], expected: &str) {
        assert_eq!(values(lines).expect_err("invalid"), expected);
    }

    #[test]
    fn lines_set_values() {
        check(&["port 7001"], "port", "7001");
        check(&["save 900 1", "save 60 5"], "save", "900 1 60 5");
        check(&["save 900 1", "save "], "save", "");
        check(&["save 900 1", r#"save """#], "save", "");
        check(&["bind '::1'", "memory-limit 1Gi"], "bind", "::1");
        check(&["maxmemory 2MiB"], "maxmemory", "2097152");
        check(
            &["client-output-buffer-limit normal 1kb 0 0"],
            "client-output-buffer-limit",
            "normal 1024 0 0 slave 268435456 67108864 60 pubsub 33554432 8388608 60",
        );
        let open = "user default on nopass sanitize-payload ~* &* +@all";
        check(&[open], "user", "default on nopass sanitize-payload ~* &* +@all");
        check(&["slaveof no one"], "replicaof", "no one");
    }

    #[test]
    fn a_wrong_line_is_refused_with_the_mend() {
        refused(&["prot 1"], "the command line: unknown option 'prot'; did you mean 'port'?");
        let (_, errors) = crate::Config::check(crate::Program::Server, &["--search-timout=5".to_owned()]);
        assert!(errors[0].to_string().ends_with("did you mean 'search-timeout'?"));
        refused(&["nonsense 1"], "the command line: unknown option 'nonsense'; see `nuthatch server --help`");
        refused(
            &["port 70000"],
            "the command line: option 'port' does not take '70000': argument must be between 0 and 65535 inclusive; \
             expected a number, 0 to 65535",
        );
        refused(
            &["port"],
            "the command line: option 'port' takes one value: put it in quotes if it has spaces, or \"\" if it is empty",
        );
        refused(&["join a:1"], "option 'join': requires cluster-enabled yes");
        refused(
            &["cluster-enabled yes", "join a"],
            "option 'join': 'a' is not an address; use host:port or host:port@cluster-port",
        );
        refused(
            &["cluster-enabled yes", "port 60000"],
            "option 'port': the default cluster port, 60000 + 10000, exceeds 65535; set cluster-port",
        );
    }

    #[test]
    fn port_0_is_no_door_that_is_shut() {
        assert!(values(&["port 0"]).is_ok());
        refused(
            &["port 0", "unixsocket /run/redis.sock", "cluster-enabled yes"],
            "option 'port': a cluster node needs a TCP port beside its Unix socket, because redirections name one",
        );
        refused(&["unixsocketperm 778"], "option 'unixsocketperm': expected an octal mode from 0 to 777");
        refused(&["port 0", "cluster-enabled yes"], "option 'port': a cluster node needs a fixed port");
    }

    #[test]
    fn a_cluster_has_one_database() {
        let settings =
            Settings::new(&values(&["cluster-enabled yes", "join a:1,b:2"]).expect("valid")).expect("valid");
        assert_eq!(
            (settings.databases, settings.cluster.join),
            (1, vec!["a:1".to_owned(), "b:2".to_owned()])
        );
    }

    #[test]
    fn connections_come_from_an_ip_address() {
        let source = |line| Settings::new(&values(&[line]).expect("known")).expect("valid").source_address;
        assert_eq!(source("bind-source-addr 127.0.0.9"), Some(IpAddr::from([127, 0, 0, 9])));
        assert_eq!(source("bind-source-addr "), None);
        refused(
            &["bind-source-addr here"],
            "option 'bind-source-addr': 'here' is not an IP address; use one of this machine's addresses",
        );
    }
}
