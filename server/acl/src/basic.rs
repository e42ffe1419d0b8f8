//! The credentials of HTTP's Basic scheme (RFC 7617).

use base64::prelude::{BASE64_STANDARD, Engine};

use crate::{DEFAULT_USER, PasswordHash};

/// How much of a user name is read. No valid name is longer.
const NAME_MAX: usize = 256;

/// The user and password in the value of an `Authorization` header. An empty name stands for the default user.
pub fn basic_credentials(authorization: &[u8]) -> Option<(String, PasswordHash)> {
    let (scheme, encoded) = authorization.split_at_checked("basic ".len())?;
    let decoded = BASE64_STANDARD.decode(encoded.trim_ascii()).ok();
    let decoded = decoded.filter(|_| scheme.eq_ignore_ascii_case(b"basic "))?;
    let colon = decoded.iter().position(|&byte| byte == b':')?;
    let name = match colon {
        0 => DEFAULT_USER,
        1..=NAME_MAX => str::from_utf8(&decoded[..colon]).ok()?,
        _ => return None,
    };
    Some((name.to_owned(), PasswordHash::of(&decoded[colon + 1..])))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn parse(scheme: &str, plain: &[u8]) -> Option<(String, PasswordHash)> {
        basic_credentials(format!("{scheme} {}", BASE64_STANDARD.encode(plain)).as_bytes())
    }

    #[test]
    fn basic_credentials_are_split_at_the_first_colon() {
        assert_eq!(parse("Basic", b"app:a:b"), Some(("app".to_owned(), PasswordHash::of(b"a:b"))));
        assert_eq!(parse("basic", b":\xff"), Some(("default".to_owned(), PasswordHash::of(b"\xff"))));
        assert_eq!(parse("Basic", b"no colon"), None);
        assert_eq!(parse("Other", b"app:a"), None);
    }

    proptest! {
        #[test]
        fn any_credentials_give_a_bounded_name(plain in proptest::collection::vec(48..=58u8, 0..400)) {
            prop_assert!(parse("Basic", &plain).is_none_or(|(name, _)| (1..=NAME_MAX).contains(&name.len())));
        }
    }
}
