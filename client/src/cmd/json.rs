//! JSON documents.
//!
//! Values are JSON text, or anything in a `Json`. A reply has one entry per match, which is `None` if the type is wrong.

use super::*;

options! {
    /// Conditions of [`json_set_with`].
    JsonSetOptions {
        /// Only if the path matches nothing.
        fn if_absent() = ["NX"];
        /// Only if the path matches something.
        fn if_present() = ["XX"];
    }
}

constructors! {
    /// Sets triples of a key, a path and a value in one step.
    fn json_mset(triples: impl IntoIterator<Item = (impl ToArg, impl ToArg, impl ToArg)>) -> ()
        = "JSON.MSET" [triples.into_iter().fold(Args::default(), |all, (k, p, v)| all.arg(k).arg(p).arg(v))];
    /// Like `json_get`, for each key.
    fn json_mget(keys: impl ArgList, path: impl ToArg) -> Vec<Option<String>> = "JSON.MGET" [Each(keys), path];
}

commands! {
    /// Sets the matches to JSON text, adds a member, or creates a document at `$`; false if the parent is missing.
    fn json_set(key: impl ToArg, path: impl ToArg, value: impl ToArg) -> bool = "JSON.SET" [key, path, value];
    /// Like `json_set`, under a condition.
    fn json_set_with(key: impl ToArg, path: impl ToArg, value: impl ToArg, options: &JsonSetOptions) -> bool
        = "JSON.SET" [key, path, value, options];
    /// Applies a merge patch (RFC 7396) to the matches; false if the parent is missing.
    fn json_merge(key: impl ToArg, path: impl ToArg, patch: impl ToArg) -> bool = "JSON.MERGE" [key, path, patch];
    /// JSON text: an array of the matches of a `$` path, or the one value of a legacy path such as `.`.
    fn json_get(key: impl ToArg, path: impl ToArg) -> Option<String> = "JSON.GET" [key, path];
    /// The matches as nested replies.
    fn json_resp(key: impl ToArg, path: impl ToArg) -> Frame = "JSON.RESP" [key, path];
    /// Deletes the matches; how many there were.
    fn json_del(key: impl ToArg, path: impl ToArg) -> i64 = "JSON.DEL" [key, path];
    /// Another name for `json_del`.
    fn json_forget(key: impl ToArg, path: impl ToArg) -> i64 = "JSON.FORGET" [key, path];
    /// Empties arrays and objects, and sets numbers to 0; how many changed.
    fn json_clear(key: impl ToArg, path: impl ToArg) -> i64 = "JSON.CLEAR" [key, path];
    /// The type of each match.
    fn json_type(key: impl ToArg, path: impl ToArg) -> Vec<String> = "JSON.TYPE" [key, path] => types;
    /// The bytes that each match takes.
    fn json_memory(key: impl ToArg, path: impl ToArg) -> Vec<u64> = "JSON.DEBUG" ["MEMORY", key, path] => matches;

    /// Inverts booleans; the new values.
    fn json_toggle(key: impl ToArg, path: impl ToArg) -> Vec<Option<bool>> = "JSON.TOGGLE" [key, path] => scalars;
    /// Adds to numbers; the sums.
    fn json_num_incr_by(key: impl ToArg, path: impl ToArg, increment: impl ToArg) -> Vec<Option<f64>>
        = "JSON.NUMINCRBY" [key, path, increment] => scalars;
    /// Multiplies numbers; the products.
    fn json_num_mult_by(key: impl ToArg, path: impl ToArg, factor: impl ToArg) -> Vec<Option<f64>>
        = "JSON.NUMMULTBY" [key, path, factor] => scalars;
    /// Raises numbers to a power; the results.
    fn json_num_pow_by(key: impl ToArg, path: impl ToArg, exponent: impl ToArg) -> Vec<Option<f64>>
        = "JSON.NUMPOWBY" [key, path, exponent] => scalars;
    /// Appends a JSON string, given with its quotes, to strings; their new lengths.
    fn json_str_append(key: impl ToArg, path: impl ToArg, suffix: impl ToArg) -> Vec<Option<i64>>
        = "JSON.STRAPPEND" [key, path, suffix] => matches;
    /// The lengths of strings in bytes.
    fn json_str_len(key: impl ToArg, path: impl ToArg) -> Vec<Option<i64>> = "JSON.STRLEN" [key, path] => matches;
    /// The member names of objects.
    fn json_obj_keys(key: impl ToArg, path: impl ToArg) -> Vec<Option<Vec<String>>>
        = "JSON.OBJKEYS" [key, path] => names;
    /// The numbers of members of objects.
    fn json_obj_len(key: impl ToArg, path: impl ToArg) -> Vec<Option<i64>> = "JSON.OBJLEN" [key, path] => matches;

    /// Appends values to arrays; their new lengths.
    fn json_arr_append(key: impl ToArg, path: impl ToArg, values: impl ArgList) -> Vec<Option<i64>>
        = "JSON.ARRAPPEND" [key, path, Each(values)] => matches;
    /// Inserts values before an index; the arrays' new lengths.
    fn json_arr_insert(key: impl ToArg, path: impl ToArg, index: i64, values: impl ArgList) -> Vec<Option<i64>>
        = "JSON.ARRINSERT" [key, path, index, Each(values)] => matches;
    /// The first index of a value in each array, or -1.
    fn json_arr_index(key: impl ToArg, path: impl ToArg, value: impl ToArg) -> Vec<Option<i64>>
        = "JSON.ARRINDEX" [key, path, value] => matches;
    /// The lengths of arrays.
    fn json_arr_len(key: impl ToArg, path: impl ToArg) -> Vec<Option<i64>> = "JSON.ARRLEN" [key, path] => matches;
    /// Takes the element at an index from each array, as JSON text. -1 is the last.
    fn json_arr_pop(key: impl ToArg, path: impl ToArg, index: i64) -> Vec<Option<String>>
        = "JSON.ARRPOP" [key, path, index] => matches;
    /// Keeps only the elements from `first` to `last`; the arrays' new lengths.
    fn json_arr_trim(key: impl ToArg, path: impl ToArg, first: i64, last: i64) -> Vec<Option<i64>>
        = "JSON.ARRTRIM" [key, path, first, last] => matches;
}

/// The reply to a legacy path is one bare value.
fn matches<T: FromReply>(reply: Frame) -> Result<Vec<T>, Error> {
    if let Frame::Array(all) = reply {
        return all.into_iter().map(T::from_reply).collect();
    }
    if matches!(reply, Frame::Null) { Ok(Vec::new()) } else { Ok(vec![T::from_reply(reply)?]) }
}

/// RESP3 has one more array around them.
fn types(reply: Frame) -> Result<Vec<String>, Error> {
    let nested: Result<Vec<Vec<String>>, _> = matches(reply)?.into_iter().map(matches).collect();
    Ok(nested?.concat())
}

fn names(reply: Frame) -> Result<Vec<Option<Vec<String>>>, Error> {
    let is_legacy = matches!(&reply, Frame::Array(all) if all.iter().any(|name| name.as_text().is_some()));
    matches(if is_legacy { Frame::Array(vec![reply]) } else { reply })
}

/// Numbers and booleans may come as JSON text.
fn scalars<T: FromReply + std::str::FromStr>(reply: Frame) -> Result<Vec<Option<T>>, Error> {
    let Some(text) = reply.as_text() else { return matches(reply) };
    let parse = |word: &str| (word != "null").then(|| word.parse()).transpose();
    let all: Result<_, _> = text.trim_matches(['[', ']']).split_terminator(',').map(parse).collect();
    all.map_err(|_| Error::unexpected("JSON numbers or booleans"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_of_resp2_are_read() {
        assert_eq!(scalars::<f64>(Frame::bulk("[1,null,2.5]")).unwrap(), [Some(1.0), None, Some(2.5)]);
        assert_eq!(scalars::<f64>(Frame::bulk("[]")).unwrap(), []);
        assert_eq!(types(Frame::Array(vec![Frame::bulk("null"); 2])).unwrap(), ["null", "null"]);
    }
}
