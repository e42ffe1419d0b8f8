//! ACL rules and files: no input causes a panic, and every accepted user is the same after saving and loading.
//!
//! The input is read as a file, as the arguments of ACL SETUSER with one per line, and as HTTP credentials.

#![cfg_attr(fuzzing, no_main)]

use nuthatch_acl::{Options, User, basic_credentials, file};
use nuthatch_fuzz::fuzz_target;

fuzz_target!(|data: &[u8]| {
    assert!(basic_credentials(data).is_none_or(|(name, _)| !name.is_empty() && !name.contains(':')));
    let options = Options::default();
    let mut users = file::parse(data, options).unwrap_or_default();
    if let Ok(user) = User::new(options).apply(data.split(|&byte| byte == b'\n'), options) {
        users.insert("set".to_owned(), user.into());
    }
    let saved = file::lines(&users).collect::<Vec<_>>().join("\n");
    assert_eq!(file::parse(saved.as_bytes(), options), Ok(users));
});
