//! `preset`, which replaces the defaults of several options.

use crate::options::OptionSpec;
use crate::values::Values;

impl Values {
    /// The value that the preset gives an option, if any.
    pub(crate) fn preset_value(&self, option: &OptionSpec) -> Option<&'static str> {
        option.cache_default.filter(|_| self.get(option!("preset")) == "cache")
    }

    /// The value of an option that is not given.
    pub(crate) fn default_value(&self, option: &OptionSpec) -> &'static str {
        // Only compact hashes are compressed.
        if option == option!("hash-max-listpack-value") && self.get(option!("value-compression")) == "yes" {
            return "1024";
        }
        // That option serves only `async` connections.
        if option == option!("cluster-durability")
            && self.get(option!("cluster-writes-when-cut-off")) == "yes"
        {
            return "async";
        }
        self.preset_value(option).unwrap_or(option.default)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use crate::Config;

    #[test]
    fn explicit_options_win_also_after_a_rewrite() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("nuthatch.conf");
        fs::write(&path, "cluster-migration-evicts no\npreset cache\n").unwrap();
        let load = || Config::check(crate::Program::Server, &[path.display().to_string()]).0.unwrap();
        let names = ["maxmemory-policy", "cluster-restart-empty", "cluster-migration-evicts"];
        let values = |config: &Config| names.map(|name| config.value(name));
        let config = load();
        assert_eq!(values(&config), ["allkeys-adaptive", "yes", "no"]);
        assert!(config.common_options().contains(&("cluster-restart-empty", Some("yes".to_owned()))));

        config
            .set(&[("maxmemory-policy".to_owned(), "noeviction".to_owned())], false, |_, _| Ok(()))
            .unwrap();
        config.rewrite(Default::default(), &[]).unwrap();
        assert_eq!(values(&load()), ["noeviction", "yes", "no"]);
        assert!(!fs::read_to_string(&path).unwrap().contains("cluster-restart-empty"));
    }
}
