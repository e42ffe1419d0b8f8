//! The replies of `FT.SEARCH` and `FT.AGGREGATE`, which are maps in RESP3 and arrays in RESP2.

use bytes::Bytes;
use nuthatch_proto::resp::Frame;

use super::query::DISTANCE;
use crate::reply::elements;
use crate::{Error, FromReply};

/// The result of [`Client::ft_search`](crate::Client::ft_search).
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct Hits {
    /// How many documents match, also beyond the limit.
    pub total: u64,
    /// Those within the limit.
    pub hits: Vec<Hit>,
}

/// A document that matches.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct Hit {
    /// Its key.
    pub key: Bytes,
    /// Its score, with [`Query::with_scores`](super::Query::with_scores).
    pub score: Option<f64>,
    /// Its distance, with [`Query::nearest`](super::Query::nearest).
    pub distance: Option<f64>,
    /// Its fields. A whole JSON document is the field `$`.
    pub fields: Fields,
}

impl Hit {
    fn new(key: Frame, score: Option<Frame>, mut fields: Fields) -> Result<Self, Error> {
        Ok(Self {
            key: Bytes::from_reply(key)?,
            score: score.map(f64::from_reply).transpose()?,
            distance: fields.take(DISTANCE).map(f64::from_reply).transpose()?,
            fields,
        })
    }
}

/// The named values of a hit or a row.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Fields(Vec<(Bytes, Frame)>);

impl Fields {
    /// The value of a field, or `None` if it is missing.
    ///
    /// # Errors
    /// The value cannot be converted to `T`.
    pub fn get<T: FromReply>(&self, name: &str) -> Result<Option<T>, Error> {
        let value = self.0.iter().find(|(field, _)| field == name).map(|(_, value)| value.clone());
        Option::from_reply(value.unwrap_or(Frame::Null))
    }

    /// Converts all fields, for example to a `HashMap`.
    ///
    /// # Errors
    /// They cannot be converted to `T`.
    pub fn decode<T: FromReply>(self) -> Result<T, Error> {
        T::from_reply(Frame::Map(
            self.0.into_iter().map(|(name, value)| (Frame::Bulk(name), value)).collect(),
        ))
    }

    fn parse(reply: Option<Frame>) -> Result<Self, Error> {
        Vec::from_reply(reply.unwrap_or(Frame::Null)).map(Self)
    }

    fn take(&mut self, name: &str) -> Option<Frame> {
        let position = self.0.iter().position(|(field, _)| field == name)?;
        Some(self.0.remove(position).1)
    }

    /// The entries of a RESP3 reply. Redis adds a warning to a partial result, which is an error here.
    fn results(&mut self) -> Result<Vec<Self>, Error> {
        if let Some(warning) = self.get::<Vec<String>>("warning")?.unwrap_or_default().first() {
            let message = format!("the result is incomplete: {warning}");
            return Err(Error::unexpected("complete").described(&message));
        }
        let results = self.take("results").ok_or_else(malformed)?;
        elements(results)?.into_iter().map(|result| Self::parse(Some(result))).collect()
    }
}

fn malformed() -> Error {
    Error::unexpected("the result of a query")
}

pub(super) fn hits(reply: Frame, with_scores: bool) -> Result<Hits, Error> {
    let mut hits = Vec::new();
    if matches!(reply, Frame::Map(_)) {
        let mut reply = Fields::parse(Some(reply))?;
        for mut result in reply.results()? {
            let fields = Fields::parse(result.take("extra_attributes"))?;
            hits.push(Hit::new(result.take("id").ok_or_else(malformed)?, result.take("score"), fields)?);
        }
        return Ok(Hits { total: reply.get("total_results")?.ok_or_else(malformed)?, hits });
    }
    let mut parts = elements(reply)?.into_iter().peekable();
    let total = u64::from_reply(parts.next().ok_or_else(malformed)?)?;
    while let Some(key) = parts.next() {
        let score = parts.next_if(|_| with_scores);
        let fields = parts.next_if(|part| matches!(part, Frame::Array(_) | Frame::Null));
        hits.push(Hit::new(key, score, Fields::parse(fields)?)?);
    }
    Ok(Hits { total, hits })
}

pub(super) fn rows(reply: Frame) -> Result<Vec<Fields>, Error> {
    if matches!(reply, Frame::Map(_)) {
        let results = Fields::parse(Some(reply))?.results()?;
        return results
            .into_iter()
            .map(|mut result| Fields::parse(result.take("extra_attributes")))
            .collect();
    }
    elements(reply)?.into_iter().skip(1).map(|row| Fields::parse(Some(row))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn array(words: &[&str]) -> Frame {
        Frame::Array(words.iter().map(Frame::bulk).collect())
    }

    #[test]
    fn replies_of_resp2_are_read() {
        let fields = array(&["title", "Emma", DISTANCE, "0.5"]);
        let reply = [
            Frame::Integer(9),
            Frame::bulk("a"),
            Frame::bulk("2"),
            fields,
            Frame::bulk("b"),
            Frame::bulk("1"),
        ];
        let Hits { total, hits } = hits(Frame::Array(reply.into()), true).unwrap();
        assert_eq!(
            (total, hits[0].score, hits[0].distance, &hits[1].key[..]),
            (9, Some(2.0), Some(0.5), &b"b"[..])
        );
        assert_eq!(
            hits[0].fields.clone().decode::<Vec<(String, String)>>().unwrap(),
            [("title".into(), "Emma".into())]
        );
        let rows = rows(Frame::Array(vec![Frame::Integer(1), array(&["n", "3"])])).unwrap();
        assert_eq!((rows[0].get("n").unwrap(), rows[0].get::<u8>("other").unwrap()), (Some(3), None));
    }

    #[test]
    fn a_partial_result_is_an_error() {
        let reply = vec![
            (Frame::bulk("results"), array(&[])),
            (Frame::bulk("warning"), array(&["Timeout limit was reached"])),
        ];
        assert!(rows(Frame::Map(reply)).unwrap_err().to_string().contains("Timeout limit"));
    }
}
