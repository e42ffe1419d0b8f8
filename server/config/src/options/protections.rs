//! Options of Redis and Valkey that protect data or access, and that Nuthatch lacks. A value that asks for the
//! protection is an error.

use std::path::Path;

use super::OptionSpec;
use crate::values::Values;
use crate::{ConfigError, Settings};

/// Options that ask for nothing only at their default, and what to do instead.
#[rustfmt::skip]
pub(crate) static REFUSED: &[(&OptionSpec, &str)] = &[
    (option!("aof-disable-auto-gc"), "each rewrite deletes the old files of the append log; keep copies with nuthatch backup"),
    (option!("aof-timestamp-enabled"), "the append log cannot be cut back to a point in time; schedule nuthatch backup"),
    (option!("import-mode"), "keys expire and are evicted during an import too; import with REPLICAOF"),
    (option!("preload-file"), "the node loads only the files in dir; use nuthatch restore"),
    (option!("socket-mark-id"), "sockets carry no mark; match the node's user or cgroup in the firewall"),
    (option!("tls-expected-peer-name"), "certificates are checked only for the peer's own name, with tls-verify-hostname yes"),
    (option!("unixsocketgroup"), "the socket takes the group of its directory if that has the setgid bit; use such a directory"),
];

/// Each option that lists ciphers, and the ones that Nuthatch always offers, by their names in OpenSSL.
const CIPHERS: [(&OptionSpec, &[&str]); 2] = [
    (
        option!("tls-ciphers"),
        &[
            "ECDHE-ECDSA-AES128-GCM-SHA256",
            "ECDHE-ECDSA-AES256-GCM-SHA384",
            "ECDHE-ECDSA-CHACHA20-POLY1305",
            "ECDHE-RSA-AES128-GCM-SHA256",
            "ECDHE-RSA-AES256-GCM-SHA384",
            "ECDHE-RSA-CHACHA20-POLY1305",
        ],
    ),
    (
        option!("tls-ciphersuites"),
        &["TLS_AES_128_GCM_SHA256", "TLS_AES_256_GCM_SHA384", "TLS_CHACHA20_POLY1305_SHA256"],
    ),
];

/// OpenSSL's classes that include all of those ciphers, and some that include none.
const ALL_OFFERED: [&str; 6] = ["ALL", "DEFAULT", "ECDHE", "EECDH", "HIGH", "TLSv1.2"];
const NONE_OFFERED: [&str; 21] = [
    "3DES", "ADH", "aNULL", "CAMELLIA", "CBC", "DES", "DH", "DHE", "DSS", "eNULL", "EXP", "EXPORT", "kRSA",
    "LOW", "MD5", "MEDIUM", "NULL", "PSK", "RC4", "SHA1", "SRP",
];

/// The modules in the images of Redis and Valkey. Nuthatch has their commands, or answers them with an error.
const BUNDLED_MODULES: [&str; 13] = [
    "libjson",
    "librejson",
    "libsearch",
    "libvalkey_bloom",
    "libvalkey_ldap",
    "libvalkeylua",
    "redisbloom",
    "rediscompat",
    "redisearch",
    "redisgears",
    "redisjson",
    "redistimeseries",
    "rejson",
];

pub(crate) fn check(values: &Values, settings: &Settings) -> Result<(), ConfigError> {
    for (option, remedy) in REFUSED {
        if values.get(option) != option.default {
            return option.conflict(format!("it is not supported: {remedy}"));
        }
    }
    let tls = &settings.tls;
    for ((option, offered), is_used) in CIPHERS.into_iter().zip([tls.tls12, tls.tls13]) {
        if tls.is_enabled() && is_used && !allows_all(values.get(option), offered) {
            let offered = offered.join(":");
            return option
                .conflict(format!("the ciphers cannot be restricted; remove it, or allow {offered}"));
        }
    }
    Ok(())
}

/// Whether a list in OpenSSL's syntax certainly allows all of these ciphers.
fn allows_all(list: &str, offered: &[&str]) -> bool {
    let items = Vec::from_iter(list.split([':', ',', ' ']).filter(|item| !item.is_empty()));
    let mut exclusions = items.iter().filter_map(|item| item.strip_prefix(['!', '-']));
    let has_class = ALL_OFFERED.iter().any(|class| items.contains(class));
    let includes_all = items.is_empty() || has_class || offered.iter().all(|name| items.contains(name));
    includes_all && exclusions.all(|class| NONE_OFFERED.contains(&class))
}

/// Any other module may add access checks, or store data.
pub(crate) fn is_bundled_module(path: &str) -> bool {
    Path::new(path).file_stem().is_some_and(|stem| BUNDLED_MODULES.iter().any(|name| stem == *name))
}

#[cfg(test)]
mod tests {
    use crate::{Config, Program};

    fn errors(line: &str) -> String {
        let tls = "--tls-port 1 --tls-cert-file c --tls-key-file k --tls-auth-clients no";
        let arguments = Vec::from_iter(tls.split(' ').chain(line.split(' ')).map(str::to_owned));
        Config::check(Program::Server, &arguments).1.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn a_missing_protection_is_an_error() {
        for line in [
            "--aof-timestamp-enabled yes",
            "--preload-file rdb:/backup.rdb",
            "--socket-mark-id 7",
            "--tls-expected-peer-name cache",
            "--tls-ciphers ECDHE-RSA-AES256-GCM-SHA384",
            "--tls-ciphers HIGH:!AES128",
            "--tls-ciphersuites TLS_AES_256_GCM_SHA384",
            "--loadmodule /opt/audit.so --loadmodule /opt/rejson.so",
            "--ldap.servers ldap://directory",
            "--rename-command FLUSHAL x",
        ] {
            let option = line[2..].split(' ').next().unwrap();
            assert!(errors(line).contains(option), "{line}: {}", errors(line));
        }
    }

    #[test]
    fn a_value_that_asks_for_nothing_is_accepted() {
        for line in [
            "--aof-timestamp-enabled no --socket-mark-id 0",
            "--tls-ciphers DEFAULT:!MEDIUM",
            "--tls-ciphers ECDHE-RSA-AES256-GCM-SHA384 --tls-protocols TLSv1.3",
            "--tls-ciphersuites TLS_AES_256_GCM_SHA384:TLS_CHACHA20_POLY1305_SHA256:TLS_AES_128_GCM_SHA256",
            "--loadmodule ./modules/redistimeseries/redistimeseries.so",
            "--rename-command VADD x",
        ] {
            assert_eq!(errors(line), "", "{line}");
        }
    }
}
