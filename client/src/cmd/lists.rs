//! Lists.

use super::*;

keywords! {
    /// An end of a list.
    End {
        /// The start.
        Left = "LEFT",
        /// The end.
        Right = "RIGHT",
    }
}

keywords! {
    /// The order in which [`lmovem`] leaves the elements at the destination.
    MoveOrder {
        /// As if they had been moved one by one.
        OneByOne = "OBO",
        /// As they were in the source.
        Bulk = "BULK",
    }
}

options! {
    /// How many elements [`lmovem`] moves. Without an option, it moves one.
    MoveOptions {
        /// Moves up to that many.
        fn count(elements: usize, order: MoveOrder) = ["COUNT", elements, order];
        /// Moves that many, or none if the source has fewer.
        fn exactly(elements: usize, order: MoveOrder) = ["EXACTLY", elements, order];
    }
}

options! {
    /// How [`lpos`] searches.
    PosOptions {
        /// Starts with that match. A negative rank searches from the end.
        fn rank(rank: i64) = ["RANK", rank];
        /// Compares at most that many elements.
        fn max_len(elements: usize) = ["MAXLEN", elements];
    }
}

constructors! {
    /// Adds elements to the start; the new length.
    fn lpush(key: impl ToArg, elements: impl ArgList) -> i64 = "LPUSH" [key, Each(elements)];
    /// Adds elements to the end; the new length.
    fn rpush(key: impl ToArg, elements: impl ArgList) -> i64 = "RPUSH" [key, Each(elements)];
    /// Takes the first element.
    fn lpop(key: impl ToArg) -> Option<Bytes> = "LPOP" [key];
    /// The elements from `first` to `last`, both included. Negative positions count from the end.
    fn lrange(key: impl ToArg, first: i64, last: i64) -> Vec<Bytes> = "LRANGE" [key, first, last];
}

commands! {
    /// Adds elements to the start of a list that exists; the new length.
    fn lpushx(key: impl ToArg, elements: impl ArgList) -> i64 = "LPUSHX" [key, Each(elements)];
    /// Adds elements to the end of a list that exists; the new length.
    fn rpushx(key: impl ToArg, elements: impl ArgList) -> i64 = "RPUSHX" [key, Each(elements)];
    /// Takes the last element.
    fn rpop(key: impl ToArg) -> Option<Bytes> = "RPOP" [key];
    /// Takes up to `count` elements from the start.
    fn lpop_count(key: impl ToArg, count: usize) -> Vec<Bytes> = "LPOP" [key, count];
    /// Takes up to `count` elements from the end.
    fn rpop_count(key: impl ToArg, count: usize) -> Vec<Bytes> = "RPOP" [key, count];
    /// Takes up to `count` elements of the first list that has any; its key and the elements.
    fn lmpop(keys: impl ArgList, end: End, count: usize) -> Option<(Bytes, Vec<Bytes>)>
        = "LMPOP" [counted(keys), end, "COUNT", count];
    /// Moves an element from one list to another and returns it.
    fn lmove(source: impl ToArg, destination: impl ToArg, from: End, to: End) -> Option<Bytes>
        = "LMOVE" [source, destination, from, to];
    /// Moves several elements from one list to another and returns them.
    fn lmovem(source: impl ToArg, destination: impl ToArg, from: End, to: End, options: &MoveOptions) -> Vec<Bytes>
        = "LMOVEM" [source, destination, from, to, options];
    /// The old form of `lmove` from right to left.
    fn rpoplpush(source: impl ToArg, destination: impl ToArg) -> Option<Bytes>
        = "RPOPLPUSH" [source, destination];
    /// The length of a list.
    fn llen(key: impl ToArg) -> i64 = "LLEN" [key];
    /// The element at a position.
    fn lindex(key: impl ToArg, index: i64) -> Option<Bytes> = "LINDEX" [key, index];
    /// Replaces the element at a position.
    fn lset(key: impl ToArg, index: i64, element: impl ToArg) -> () = "LSET" [key, index, element];
    /// Inserts before `pivot`; the new length, or -1 if there is no such element.
    fn linsert_before(key: impl ToArg, pivot: impl ToArg, element: impl ToArg) -> i64
        = "LINSERT" [key, "BEFORE", pivot, element];
    /// Inserts after `pivot`; the new length, or -1 if there is no such element.
    fn linsert_after(key: impl ToArg, pivot: impl ToArg, element: impl ToArg) -> i64
        = "LINSERT" [key, "AFTER", pivot, element];
    /// The positions of up to `count` occurrences of an element, or of all if it is 0.
    fn lpos(key: impl ToArg, element: impl ToArg, count: usize, options: &PosOptions) -> Vec<i64>
        = "LPOS" [key, element, "COUNT", count, options];
    /// Removes `count` occurrences, from the end if it is negative, or all if it is 0; how many were removed.
    fn lrem(key: impl ToArg, count: i64, element: impl ToArg) -> i64 = "LREM" [key, count, element];
    /// Keeps only the elements from `first` to `last`.
    fn ltrim(key: impl ToArg, first: i64, last: i64) -> () = "LTRIM" [key, first, last];

    /// Waits for the first element of any of the lists; its key and the element. A timeout of zero waits forever.
    fn blpop(keys: impl ArgList, timeout: Duration) -> Option<(Bytes, Bytes)>
        = "BLPOP" [Each(keys), seconds(timeout)];
    /// Like `blpop`, for the last element.
    fn brpop(keys: impl ArgList, timeout: Duration) -> Option<(Bytes, Bytes)>
        = "BRPOP" [Each(keys), seconds(timeout)];
    /// Like `lmpop`, and waits for an element. A timeout of zero waits forever.
    fn blmpop(keys: impl ArgList, end: End, count: usize, timeout: Duration) -> Option<(Bytes, Vec<Bytes>)>
        = "BLMPOP" [seconds(timeout), counted(keys), end, "COUNT", count];
    /// Like `lmove`, and waits for an element. A timeout of zero waits forever.
    fn blmove(source: impl ToArg, destination: impl ToArg, from: End, to: End, timeout: Duration) -> Option<Bytes>
        = "BLMOVE" [source, destination, from, to, seconds(timeout)];
    /// Like `lmovem`, and waits for enough elements. A timeout of zero waits forever.
    fn blmovem(
        source: impl ToArg, destination: impl ToArg, from: End, to: End, timeout: Duration, options: &MoveOptions
    ) -> Vec<Bytes>
        = "BLMOVEM" [source, destination, from, to, seconds(timeout), options];
    /// The old form of `blmove` from right to left.
    fn brpoplpush(source: impl ToArg, destination: impl ToArg, timeout: Duration) -> Option<Bytes>
        = "BRPOPLPUSH" [source, destination, seconds(timeout)];
}
