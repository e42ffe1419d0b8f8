//! Values stored as JSON, through serde.

use bytes::Bytes;
use nuthatch_proto::resp::Frame;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::{Args, Error, FromReply, ToArg};

/// Writes and reads a value as JSON, wherever an argument or a reply type is expected.
///
/// ```no_run
/// # async fn example(client: nuthatch_client::Client) -> Result<(), nuthatch_client::Error> {
/// use nuthatch_client::{Json, cmd};
///
/// client.run(cmd::set("primes", Json([2, 3, 5]))).await?;
/// let primes: Option<Json<Vec<u32>>> = client.get_as("primes").await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Json<T>(pub T);

impl<T: Serialize> ToArg for Json<T> {
    fn write(&self, args: &mut Args) {
        match serde_json::to_vec(&self.0) {
            Ok(json) => args.push(&json),
            Err(error) => args.fail(error),
        }
    }
}

impl<T: DeserializeOwned> FromReply for Json<T> {
    fn from_reply(reply: Frame) -> Result<Self, Error> {
        serde_json::from_slice(&Bytes::from_reply(reply)?).map(Self).map_err(|cause| {
            let error = Error::unexpected("JSON of the requested type");
            let message = format!("{error}: {cause}");
            error.described(&message)
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use super::*;
    use crate::Effect;
    use crate::args::encode;

    #[test]
    fn failures_name_their_cause() {
        let error = encode(Json(HashMap::from([((1, 2), 3)]))).unwrap_err();
        assert_eq!(error.to_string(), "cannot encode an argument: key must be a string");
        assert_eq!(error.effect(), Effect::NotSent);
        let error = Json::<u32>::from_reply(Frame::bulk("[]")).unwrap_err();
        assert!(error.to_string().contains("invalid type: sequence"), "{error}");
    }
}
