//! Connection URLs. Errors never quote the URL, which may hold a password.

use nuthatch_tls::{Connector, Identity, Pem, Roots};
use percent_encoding::percent_decode_str;

use super::builder::Builder;
use crate::credentials::Credentials;
use crate::error::{Effect, Error, ErrorKind};

fn invalid(reason: &str) -> Error {
    Error::new(ErrorKind::Connect(format!("invalid URL: {reason}")), Effect::NotSent)
}

fn decode(text: &str) -> Result<String, Error> {
    let decoded = percent_decode_str(text).decode_utf8();
    decoded.map(String::from).map_err(|_| invalid("a percent-encoded part is not UTF-8"))
}

fn database(text: &str) -> Result<usize, Error> {
    text.parse().map_err(|_| invalid("the database is not a number"))
}

pub(super) fn parse(url: &str) -> Result<Builder, Error> {
    let (scheme, rest) = url.split_once(':').unwrap_or_default();
    // A socket's URL may leave out the empty host, as in `unix:/run/nuthatch.sock`.
    let (scheme, rest) = match rest.strip_prefix("//") {
        Some(rest) => (scheme, rest),
        None if rest.starts_with('/') => (scheme, rest),
        None => ("", rest),
    };
    let scheme = scheme.to_ascii_lowercase();
    let sentinel = scheme.strip_suffix("+sentinel").or(scheme.strip_suffix("-sentinel"));
    let (is_sentinel, port) = if sentinel.is_some() { (true, 26379) } else { (false, 6379) };
    let (is_unix, is_tls) = match sentinel.unwrap_or(&scheme) {
        "redis" | "valkey" => (false, false),
        "rediss" | "valkeys" => (false, true),
        "unix" | "redis+unix" | "valkey+unix" if !is_sentinel => (true, false),
        _ => return Err(invalid("it must start with redis://, rediss://, redis+sentinel:// or unix://")),
    };
    if rest.ends_with("#insecure") {
        return Err(invalid("#insecure is not supported; name the server's CA with cacert=FILE"));
    }
    let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
    let (authority, mut path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let (credentials, hosts) = authority.rsplit_once('@').unwrap_or(("", authority));
    let seeds = match (is_unix, hosts, path) {
        (true, "", path) if path.len() > 1 => vec![decode(path)?.into()],
        (true, ..) => {
            return Err(invalid("a socket needs an absolute path, as in unix:///run/nuthatch.sock"));
        }
        (false, ..) => {
            hosts.split(',').map(|host| seed(host, port).map(Into::into)).collect::<Result<_, _>>()?
        }
    };
    let mut builder = Builder::new(seeds);
    let options = &mut builder.options;
    let (user, password) = credentials.split_once(':').unwrap_or((credentials, ""));
    options.username = (!user.is_empty()).then(|| decode(user)).transpose()?;
    options.password = (!password.is_empty()).then(|| decode(password)).transpose()?;
    if is_sentinel {
        let name = path.split('/').nth(1).filter(|name| !name.is_empty());
        let name = name
            .ok_or_else(|| invalid("the primary's name is missing, as in redis+sentinel://host/mymaster"))?;
        options.sentinel = Some(decode(name)?);
        path = &path[1 + name.len()..];
    }
    let number = path.trim_matches('/');
    if !is_unix && !number.is_empty() {
        options.database = Some(database(number)?);
    }
    let (mut ca, mut certificate, mut key) = (None, None, None);
    let (mut sentinel_user, mut sentinel_password) = (None, None);
    for parameter in query.split('&').filter(|parameter| !parameter.is_empty()) {
        let (name, value) = parameter.split_once('=').unwrap_or((parameter, ""));
        let value = decode(value)?;
        match name {
            "db" => options.database = Some(database(&value)?),
            "user" => options.username = Some(value),
            "sentinel_user" if is_sentinel => sentinel_user = Some(value),
            "sentinel_password" if is_sentinel => sentinel_password = Some(value),
            "password" | "pass" => options.password = Some(value),
            "protocol" if matches!(value.as_str(), "2" | "3" | "resp2" | "resp3") => {}
            "protocol" => return Err(invalid("the protocol is neither resp2 nor resp3")),
            "cacert" if is_tls => ca = Some(value),
            "cert" if is_tls => certificate = Some(value),
            "key" if is_tls => key = Some(value),
            _ => {
                return Err(invalid(
                    "the parameters are db, user, password and protocol; cacert, cert and key with rediss://; \
                     and sentinel_user and sentinel_password with redis+sentinel://",
                ));
            }
        }
    }
    if certificate.is_some() != key.is_some() {
        return Err(invalid("cert and key must be given together"));
    }
    options.sentinel_credentials = Credentials::from_parts(sentinel_user, sentinel_password);
    options.system_roots = is_tls;
    if ca.is_some() || key.is_some() {
        options.tls = Some(connector(ca, certificate.zip(key))?);
    }
    Ok(builder)
}

/// `host[:port]` as an address.
fn seed(text: &str, default_port: u16) -> Result<String, Error> {
    let end = if text.starts_with('[') {
        text.find(']').map(|at| at + 1)
    } else {
        text.find(':').or(Some(text.len()))
    };
    let (host, port) =
        text.split_at(end.ok_or_else(|| invalid("an IPv6 address lacks its closing bracket"))?);
    if host.is_empty() {
        return Err(invalid("the host is missing"));
    }
    let port = if port.is_empty() {
        Some(default_port)
    } else {
        port.strip_prefix(':').and_then(|port| port.parse::<u16>().ok())
    };
    Ok(format!("{host}:{}", port.ok_or_else(|| invalid("the port is not a number up to 65535"))?))
}

/// A connector that trusts the CA in that file, or the system's bundle, and presents that certificate and key.
pub(super) fn connector(ca: Option<String>, identity: Option<(String, String)>) -> Result<Connector, Error> {
    let failed = |reason: String| Error::new(ErrorKind::Connect(reason), Effect::NotSent);
    let ca = ca.map(Into::into).or_else(|| openssl_probe::probe().cert_file);
    let ca = ca.ok_or_else(|| failed("the system has no CA bundle: add cacert=FILE to the URL".into()))?;
    let build = || {
        let roots = Roots::new(&[Pem::read(ca)?])?;
        let identity = identity.map(|(chain, key)| Identity::new(&Pem::read(chain)?, &Pem::read(key)?));
        Connector::new(&roots, identity.transpose()?.as_ref())
    };
    build().map_err(|error| failed(error.to_string()))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn summary(url: &str) -> String {
        let options = parse(url).unwrap().options;
        let (user, password) = (options.username.unwrap_or_default(), options.password.unwrap_or_default());
        format!(
            "{} {user}:{password} {} {}",
            options.seeds.join(","),
            options.database.unwrap_or(0),
            options.system_roots
        )
    }

    #[test]
    fn every_part_is_read() {
        for (url, expected) in [
            ("redis://cache", "cache:6379 : 0 false"),
            ("REDIS://:s%40cret@cache:7000/", "cache:7000 :s@cret 0 false"),
            ("rediss://ada:a:b@[::1]:7000,[::2],c/3", "[::1]:7000,[::2]:6379,c:6379 ada:a:b 3 true"),
            ("unix:///run/a%20b.sock?db=2&user=ada&password=x", "/run/a b.sock ada:x 2 false"),
            ("rediss+sentinel://:x@a,b:1/main/2?sentinel_password=y", "a:26379,b:1 :x 2 true"),
            ("redis+unix://:x@/run/s", "/run/s :x 0 false"),
            ("redis://cache/2/?protocol=resp3", "cache:6379 : 2 false"),
            ("valkey+unix:/run/s?db=1&pass=x&protocol=2", "/run/s :x 1 false"),
        ] {
            assert_eq!(summary(url), expected);
        }
    }

    #[test]
    fn errors_name_the_cause_and_not_the_password() {
        for (url, cause) in [
            ("cache:6379", "must start with"),
            ("redis://:secret@", "host is missing"),
            ("redis://:secret@cache:70000", "port"),
            ("redis://ada:secret/x@cache", "port"),
            ("redis://[::1", "bracket"),
            ("redis://cache/one", "database"),
            ("redis://cache?cacert=secret", "parameters"),
            ("rediss://cache?cert=a", "together"),
            ("rediss://cache?cacert=/no/such/file", "/no/such/file"),
            ("redis+sentinel://a?sentinel_password=secret", "name is missing"),
            ("redis://cache?protocol=4", "neither resp2"),
            ("rediss://cache/#insecure", "cacert"),
            ("unix://run/s", "absolute path"),
        ] {
            let error = parse(url).unwrap_err().to_string();
            assert!(error.contains(cause) && !error.contains("secret"), "{url}: {error}");
        }
    }

    proptest! {
        #[test]
        fn any_password_survives_encoding(password in "\\PC{1,20}") {
            let encoded = percent_encoding::utf8_percent_encode(&password, percent_encoding::NON_ALPHANUMERIC);
            prop_assert_eq!(parse(&format!("redis://:{encoded}@cache")).unwrap().options.password, Some(password));
        }

        #[test]
        fn any_text_gives_seeds_or_an_error(url in "(redis|unix|redis-sentinel)://[]\\[:@/,?&=%a-f0-9é]{0,24}") {
            prop_assert!(!parse(&url).is_ok_and(|builder| builder.options.seeds.is_empty()));
        }
    }
}
