//! Checks of requests, and properties of the rule parser.

use nuthatch_proto::command_table::lookup;
use nuthatch_proto::resp::args::OwnedArgs;
use proptest::prelude::*;

use super::*;

fn user(rules: &str) -> User {
    User::parse(rules.as_bytes(), Options::default()).expect("valid rules")
}

fn check(user: &User, request: &str) -> Result<(), Denial> {
    let args: OwnedArgs = request.split(' ').collect();
    let args = args.as_args();
    let spec = lookup(args.at(0)).expect("a command");
    user.check(0, args.get(1).and_then(|name| spec.subcommand(name)).unwrap_or(spec), args)
}

#[test]
fn every_key_needs_the_access_that_the_request_makes() {
    let user = user("+@all %R~r* %W~w* ~[ab] ~ASC");
    for (request, expected) in [
        ("SET w 1", Ok(())),
        ("SET w 1 GET", Err(Denial::Key(1))),
        ("BITFIELD r GET u8 0", Ok(())),
        ("BITFIELD r SET u8 0 1", Err(Denial::Key(1))),
        ("STRLEN w", Ok(())),
        ("COPY r w", Ok(())),
        ("MSET a x c x", Err(Denial::Key(3))),
        ("OBJECT ENCODING c", Err(Denial::Key(2))),
        ("ZUNION 3 a c", Err(Denial::Key(1))),
        ("XREADGROUP GROUP STREAMS a STREAMS c >", Err(Denial::Key(5))),
        ("SORT r BY nosort GET # STORE w", Ok(())),
        ("SORT_RO r GET r*", Err(Denial::SortPattern("GET"))),
        ("SORT r STORE c BY STORE ASC", Err(Denial::Key(3))),
        ("SORT r STORE STORE ASC", Err(Denial::Key(3))),
        ("GEORADIUS r 0 0 1 m STORE w STORE c", Err(Denial::Key(9))),
        ("GEORADIUSBYMEMBER r STORE 1 m STOREDIST w", Ok(())),
    ] {
        assert_eq!(check(&user, request), expected, "{request}");
    }
}

#[test]
fn one_selector_must_allow_the_whole_request() {
    let user = user("+select|0 (+mget ~a) (+mget ~b) (+@pubsub &news.*)");
    for (request, expected) in [
        ("SELECT 0", Ok(())),
        ("SELECT 1", Err(Denial::Command)),
        ("MGET b", Ok(())),
        ("MGET a b", Err(Denial::Key(2))),
        ("SUBSCRIBE news.a other", Err(Denial::Channel(2))),
        ("PSUBSCRIBE news.* news.a*", Err(Denial::Channel(2))),
    ] {
        assert_eq!(check(&user, request), expected, "{request}");
    }
}

#[test]
fn files_may_come_from_any_editor() {
    let parse = |text: &str| file::parse(text.as_bytes(), Options::default());
    let plain = parse("user a on +get\nuser b -failover\n").unwrap();
    for text in [
        "\u{feff}# users\r\n\r\n user\ta  on +GET \r\nUSER b -failover",
        "user a on +get\ruser b -failover\r",
    ] {
        assert_eq!(parse(text).unwrap(), plain);
    }
    assert_eq!(parse("\r\nuser a on secret").unwrap_err().to_string(), "2: Error in rule 2: Syntax error");
}

fn rules() -> impl Strategy<Value = Vec<String>> {
    let permission = || {
        prop_oneof![
            "[+-](@all|@read|@admin|@fast|get|select|client|client\\|id|command|fcall|sentinel(\\|myid)?|cluster(\\|shards)?)|\\+select\\|[01]",
            "(~|%R~|%W~|%RW~|&)[ab*()]{0,2}",
            "allkeys|resetkeys|allchannels|resetchannels",
            "alldbs|resetdbs|db=[-0-2,]{0,4}",
        ]
    };
    let selector =
        prop::collection::vec(permission(), 0..4).prop_map(|rules| format!("({})", rules.join(" ")));
    let rule = prop_oneof![8 => permission(), 2 => selector, 3 => "on|off|nopass|resetpass|reset|clearselectors|[<>][ab]", 1 => "[-+~%&(#]?.{0,3}"];
    prop::collection::vec(rule, 0..12)
}

/// Applies the valid ones.
fn apply_each(rules: &[String], options: Options) -> User {
    rules.iter().fold(User::new(options), |user, rule| user.apply([rule.as_bytes()], options).unwrap_or(user))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1024))]

    #[test]
    fn a_description_rebuilds_its_user_under_any_default(rules in rules(), written: bool, read: bool) {
        let options = |all_channels| Options { all_channels, ..Options::default() };
        let user = apply_each(&rules, options(written));
        prop_assert_eq!(User::parse(user.to_string().as_bytes(), options(read)), Ok(user));
    }

    #[test]
    fn repeated_rules_succeed_and_grant_nothing_new(rules in rules()) {
        let options = Options { idempotent: true, ..Options::default() };
        let apply = |user: &User| user.apply(rules.iter().map(String::as_bytes), options);
        if let Ok(once) = apply(&User::new(options)) {
            let twice = apply(&once)?;
            prop_assert_eq!((twice.root(), twice.selectors()), (once.root(), once.selectors()));
        }
    }
}

#[test]
fn every_spelling_of_all_keys_can_be_repeated() {
    let options = Options { idempotent: true, ..Options::default() };
    for rules in ["~a %RW~*", "%R~* ~a %W~*"] {
        let apply = |user: &User| user.apply(rules.split(' ').map(str::as_bytes), options).expect(rules);
        let once = apply(&User::new(options));
        assert_eq!(apply(&once).root(), once.root());
    }
}

#[test]
fn a_key_of_an_unknown_database_is_hidden_from_a_confined_user() {
    let user = user("+@all ~* &* db=1 (+config|get &*)");
    assert!(user.may_read_key_in(1, b"k") && !user.may_read_key_in(0, b"k"));
    assert!(!user.may_read_key(b"k") && !user.may_read_all_keys());
    assert!(user.may_hear_events(1, b"*", true) && !user.may_hear_events(0, b"*", true));
    assert_eq!(
        [check(&user, "CONFIG GET a"), check(&user, "CONFIG SET a b")],
        [Ok(()), Err(Denial::Command)]
    );
}
