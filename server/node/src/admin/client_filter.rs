//! The filters of CLIENT KILL and CLIENT LIST. A client is selected if it passes all of them.
//!
//! As in Valkey, a repeated `ID` adds to the first, and any other repeated filter replaces it. Every `NOT-` filter applies.

use std::mem::discriminant;

use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::resp::Args;
use nuthatch_proto::resp::number::parse_integer;

use super::client::{Type, flags, listed_ids};
use super::{Call, SYNTAX_ERROR, text};
use crate::clients::Client;
use crate::clients::channel_state::ChannelState;

/// The letters that FLAGS accepts: those of Valkey, including some that no client has here.
const FLAG_LETTERS: &[u8] = b"ABEIMNOPRSTUbcdeirtux";

const INVALID_ID: &str = "ERR Invalid client ID";

enum Test {
    Forwarded,
    Ids(Vec<u64>),
    Addr(String),
    LocalAddr(String),
    Ip(String),
    Type(Type),
    User(String),
    Name(String),
    LibName(String),
    LibVersion(String),
    Db(usize),
    Flags(String),
    Redirects,
    /// In seconds.
    MinAge(u64),
    MinIdle(u64),
}

/// Tests, each with the result that it must have.
pub(super) struct Filter(Vec<(Test, bool)>);

impl Filter {
    /// The filter of CLIENT KILL, whose old form is an address.
    pub(super) fn of_kill(call: &Call<'_>) -> Result<Self, String> {
        match call.args.len() {
            3 => Ok(Self(vec![(Test::Addr(text(call.args.at(2))), true)])),
            _ => Self::parse(call, true, SYNTAX_ERROR),
        }
    }

    /// The filter of CLIENT LIST.
    pub(super) fn of_list(call: &Call<'_>) -> Result<Self, String> {
        if let Some(mut ids) = listed_ids(call.args) {
            ids.sort_unstable();
            return Ok(Self(vec![(Test::Ids(ids), true)]));
        }
        let first_id = call.args.get(3).filter(|_| call.args.at(2).eq_ignore_ascii_case(b"ID"));
        match first_id.map(parse_integer) {
            Some(None) => Err(INVALID_ID.to_owned()),
            Some(Some(_)) => Self::parse(call, false, INVALID_ID),
            None => Self::parse(call, false, SYNTAX_ERROR),
        }
    }

    /// Parses the options of the request. `skip_caller` is the default of SKIPME.
    fn parse(call: &Call<'_>, mut skip_caller: bool, syntax_error: &str) -> Result<Self, String> {
        let (mut tests, mut rest) = (Vec::new(), call.args.skip(2));
        while let Some(option) = rest.get(0) {
            let (option, value) = (option.to_ascii_uppercase(), rest.get(1).ok_or(syntax_error)?);
            let (name, wanted) =
                option.strip_prefix(b"NOT-").map_or((&option[..], true), |name| (name, false));
            let mut values = 1;
            match (name, wanted) {
                (b"SKIPME", true) if value.eq_ignore_ascii_case(b"yes") => skip_caller = true,
                (b"SKIPME", true) if value.eq_ignore_ascii_case(b"no") => skip_caller = false,
                (b"MAXAGE", true) => tests.push((Test::MinAge(seconds("maxage", value)?), true)),
                (b"IDLE", true) => tests.push((Test::MinIdle(seconds("idle", value)?), true)),
                (b"ID", _) => {
                    let ids = ids(rest.skip(1))?;
                    values = ids.len();
                    tests.push((Test::Ids(ids), wanted));
                }
                _ => tests.push((Test::parse(call, name, value, syntax_error)?, wanted)),
            }
            rest = rest.skip(1 + values);
        }
        let mut tests = merge_repeats(tests);
        if call.session.proxy.is_some() {
            tests.push((Test::Forwarded, false));
        }
        if skip_caller {
            tests.push((Test::Ids(vec![call.session.client.public_id()]), false));
        }
        Ok(Self(tests))
    }

    pub(super) fn selects(&self, client: &Client, state: ChannelState, now: Timestamp) -> bool {
        self.0.iter().all(|(test, wanted)| test.holds(client, state, now) == *wanted)
    }
}

fn merge_repeats(tests: Vec<(Test, bool)>) -> Vec<(Test, bool)> {
    let mut wanted_tests: Vec<Test> = Vec::new();
    let mut merged = Vec::new();
    for (test, wanted) in tests {
        if !wanted {
            merged.push((test, false));
            continue;
        }
        match (wanted_tests.iter_mut().find(|earlier| discriminant(*earlier) == discriminant(&test)), test) {
            (Some(Test::Ids(ids)), Test::Ids(more)) => ids.extend(more),
            (Some(earlier), test) => *earlier = test,
            (None, test) => wanted_tests.push(test),
        }
    }
    for mut test in wanted_tests {
        if let Test::Ids(ids) = &mut test {
            ids.sort_unstable();
        }
        merged.push((test, true));
    }
    merged
}

/// The numbers at the start of `words`, sorted; at least one.
fn ids(words: Args<'_>) -> Result<Vec<u64>, &'static str> {
    let ids = words.iter().map_while(parse_integer).map(|id| u64::try_from(id).ok().filter(|&id| id > 0));
    let mut ids = ids
        .collect::<Option<Vec<_>>>()
        .filter(|ids| !ids.is_empty())
        .ok_or("ERR client-id should be greater than 0")?;
    ids.sort_unstable();
    Ok(ids)
}

fn seconds(name: &str, value: &[u8]) -> Result<u64, String> {
    let number =
        parse_integer(value).ok_or_else(|| format!("ERR {name} is not an integer or out of range"))?;
    u64::try_from(number)
        .ok()
        .filter(|&number| number > 0)
        .ok_or_else(|| format!("ERR {name} should be greater than 0"))
}

impl Test {
    fn parse(call: &Call<'_>, name: &[u8], value: &[u8], syntax_error: &str) -> Result<Self, String> {
        let given = text(value);
        Ok(match name {
            b"ADDR" => Self::Addr(given),
            b"LADDR" => Self::LocalAddr(given),
            b"IP" => Self::Ip(given),
            b"NAME" => Self::Name(given),
            b"LIB-NAME" => Self::LibName(given),
            b"LIB-VER" => Self::LibVersion(given),
            b"TYPE" => {
                Self::Type(Type::parse(value).ok_or_else(|| format!("ERR Unknown client type '{given}'"))?)
            }
            b"USER" if call.node.users.get(value).is_some() => Self::User(given),
            b"USER" => return Err(format!("ERR No such user '{given}'")),
            b"FLAGS" if value.iter().all(|letter| FLAG_LETTERS.contains(letter)) => Self::Flags(given),
            b"FLAGS" => return Err(format!("ERR Unknown flags found in the provided filter: {given}")),
            b"CAPA" if given == "r" => Self::Redirects,
            b"CAPA" => return Err(format!("ERR Unknown capa found in the provided filter: {given}")),
            b"DB" => {
                let last = call.node.engine.databases() - 1;
                let db = parse_integer(value).ok_or("ERR DB is not an integer or out of range")?;
                let db = usize::try_from(db).ok().filter(|&db| db <= last);
                Self::Db(db.ok_or_else(|| format!("ERR DB number should be between 0 and {last}"))?)
            }
            _ => return Err(syntax_error.to_owned()),
        })
    }

    fn holds(&self, client: &Client, state: ChannelState, now: Timestamp) -> bool {
        let seconds_since = |time: Timestamp| now.0.saturating_sub(time.0) / 1000;
        match self {
            Self::Forwarded => client.forwarded.is_some(),
            Self::Ids(ids) => ids.binary_search(&client.id).is_ok(),
            Self::Addr(addr) => *addr == client.addr.to_string(),
            Self::LocalAddr(addr) => *addr == client.laddr.to_string(),
            Self::Ip(ip) => {
                let addr = client.addr.to_string();
                addr.rsplit_once(':').is_some_and(|(host, _)| host.trim_matches(['[', ']']) == ip)
            }
            Self::Type(kind) => kind.has(client),
            Self::User(name) => client.user().is_some_and(|user| user.name == *name),
            Self::Name(name) => client.labels().name == *name,
            Self::LibName(name) => client.labels().lib_name == *name,
            Self::LibVersion(version) => client.labels().lib_version == *version,
            Self::Db(db) => client.db() == *db,
            Self::Flags(wanted) => {
                let letters = flags(client, &client.transaction(), state);
                wanted.chars().all(|letter| letters.contains(letter))
            }
            Self::Redirects => client.labels().redirects,
            Self::MinAge(seconds) => seconds_since(client.created) >= *seconds,
            Self::MinIdle(seconds) => seconds_since(client.last_active()) >= *seconds,
        }
    }
}
