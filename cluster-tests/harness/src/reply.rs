//! Reads replies so that an error is never taken for a value.

use nuthatch_proto::resp::Frame;

/// The first error among the replies, at any depth: `EXEC` puts errors inside an array.
pub fn first_error(replies: &[Frame]) -> Option<&str> {
    replies.iter().find_map(|reply| reply.as_error().or_else(|| first_error(reply.as_elements()?)))
}

/// A string or integer as text, any other value in its debug form, or the first error.
pub(crate) fn to_text(reply: &Frame) -> Result<String, String> {
    match (first_error(std::slice::from_ref(reply)), reply) {
        (Some(error), _) => Err(error.to_owned()),
        (None, Frame::Integer(number)) => Ok(number.to_string()),
        (None, _) => Ok(reply.as_text().map_or_else(|| format!("{reply:?}"), str::to_owned)),
    }
}

/// Repeats a request while its error contains one of the `transient` texts.
pub(crate) fn retry_after(
    transient: &[&str],
    ask: impl Fn() -> Result<String, String>,
) -> Result<String, String> {
    crate::wait_for(|| match ask() {
        Err(error) if transient.iter().any(|text| error.contains(text)) => Err(error),
        outcome => Ok(outcome),
    })?
}

/// A field of `INFO` or `CLUSTER INFO`.
pub(crate) fn field<'a>(info: &'a str, name: &str) -> Option<&'a str> {
    info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
}
