//! Details of queries and replies on which client libraries depend.

use nuthatch_harness::Server;

use super::{CREATE, check, show, store};
use crate::SERVER;

#[test]
fn single_quotes_enclose_a_phrase_only_in_dialect_2() {
    simulate!();
    let server = Server::standalone(SERVER, &[]);
    let mut client = server.connect();
    client.run("FT.CREATE i SCHEMA title TEXT body TEXT");
    client.run("HSET a title 'Green gardens of the north' body roses");
    client.run("HSET b title 'vitamin W'");
    for (query, dialect, expected) in [
        ("(@title:'garden')", "1", "[1 a]"),
        ("(@title:'north green')", "1", "[1 a]"),
        ("(@title:'gar*')", "1", "[1 a]"),
        ("(@title:'green roses')", "1", "[0]"),
        ("(-@title:'north green')", "1", "[1 b]"),
        ("( (@title:'vitamin w') | (@title:'none') )", "1", "[1 b]"),
        ("@title:''", "1", "[0]"),
        ("@title:w'gr??n'", "1", "[1 a]"),
        ("(@title:'north green')", "2", "[0]"),
        ("(@title:'green gardens')", "2", "[1 a]"),
    ] {
        let reply = client.run_words(&["FT.SEARCH", "i", query, "NOCONTENT", "DIALECT", dialect]);
        assert_eq!(show(&reply), expected, "{query} in dialect {dialect}");
    }
}

#[test]
fn an_empty_text_needs_indexempty() {
    simulate!();
    let server = Server::standalone(SERVER, &[]);
    check(
        &mut server.connect(),
        &[
            ("FT.CREATE i SCHEMA title TEXT body TEXT INDEXEMPTY", "OK"),
            ("HSET a title '' body ''", "2"),
            ("FT.SEARCH i '@title:\"\"' DIALECT 2", "[0]"),
            ("FT.SEARCH i '@title|body:\"\"' NOCONTENT DIALECT 2", "[1 a]"),
        ],
    );
}

#[test]
fn aggregations_keep_every_digit_of_an_integer() {
    simulate!();
    let server = Server::standalone(SERVER, &[]);
    let mut client = server.connect();
    client.run("FT.CREATE i SCHEMA n NUMERIC");
    for number in ["637387878524969984", "9223372036854774784", "-9223372036854775808", "1e+19"] {
        client.run(&format!("HSET a n {number}"));
        assert_eq!(show(&client.run("FT.AGGREGATE i * LOAD 1 @n")), format!("[1 [n {number}]]"));
    }
}

#[test]
fn an_aggregation_with_a_limit_of_zero_counts_its_rows() {
    simulate!();
    let server = Server::standalone(SERVER, &[]);
    let mut client = server.connect();
    client.run(CREATE);
    store(&mut client, 20);
    check(
        &mut client,
        &[
            ("FT.AGGREGATE i * LIMIT 0 0", "[20]"),
            ("FT.AGGREGATE i none LIMIT 0 0", "[0]"),
            ("FT.AGGREGATE i * LOAD * FILTER @n<15 SORTBY 1 @n LIMIT 0 0", "[15]"),
            ("FT.AGGREGATE i * APPLY @n%3 AS rest GROUPBY 1 @rest LIMIT 0 0", "[3]"),
            ("FT.AGGREGATE i * LIMIT 0 0 WITHCURSOR", "[[20] 0]"),
        ],
    );
}

#[test]
fn info_has_the_positions_that_node_redis_4_reads() {
    simulate!();
    let server = Server::standalone(SERVER, &[]);
    let mut client = server.connect();
    client.run("FT.CREATE i STOPWORDS 1 der SCHEMA title TEXT");
    let reply = client.run("FT.INFO i");
    let elements = reply.as_elements().expect("FT.INFO returns an array");
    assert_eq!(
        [8, 18, 38, 40, 42, 44, 46, 48].map(|position| show(&elements[position])).join(" "),
        "num_docs vector_index_sz_mb hash_indexing_failures indexing percent_indexed gc_stats cursor_stats stopwords_list"
    );
    check(&mut client, &[("PING", "PONG")]);
}
