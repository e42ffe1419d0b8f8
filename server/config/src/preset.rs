//! `preset`, which replaces the defaults of several options.

use crate::options::OptionId;
use crate::values::Values;

const CACHE: [(&str, &str); 3] = [
    ("maxmemory-policy", "allkeys-adaptive"),
    ("cluster-restart-empty", "yes"),
    ("cluster-migration-evicts", "yes"),
];

impl Values {
    /// The value that the preset gives an option, if any.
    pub(crate) fn preset_value(&self, id: OptionId) -> Option<&'static str> {
        let &(_, value) = CACHE.iter().find(|(name, _)| *name == id.spec().name)?;
        (self.text("preset") == "cache").then_some(value)
    }

    /// The value of an option that is not given.
    pub(crate) fn default_value(&self, id: OptionId) -> &'static str {
        // Only compact hashes are compressed.
        if id.spec().name == "hash-max-listpack-value" && self.yes("value-compression") {
            return "1024";
        }
        self.preset_value(id).unwrap_or(id.spec().default)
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
        let values = |config: &Config| super::CACHE.map(|(name, _)| config.value(name));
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
