//! Queries, options and replies on a few documents.

use nuthatch_harness::{Connection, Server};

use super::{ask, check, info};
use crate::SERVER;

/// The vectors are of `INT8`, so that a test can write them as letters.
fn shop() -> (Server, Connection) {
    let server = Server::standalone(SERVER, &[]);
    let mut client = server.connect();
    for line in [
        "FT.CREATE i PREFIX 1 '' SCHEMA title TEXT WEIGHT 2 SORTABLE body TEXT NOSTEM tags TAG INDEXEMPTY INDEXMISSING \
         price AS n NUMERIC at GEO v VECTOR HNSW 6 TYPE INT8 DIM 2 DISTANCE_METRIC L2",
        "HSET a title 'Running shoes' body 'light shoes for the road' tags 'Sport, x-1' price 80 at 13.4,52.5 v aa",
        "HSET b title 'road bike' body 'runs on the road and off it' tags sport price 900 at 2.35,48.85 v ab",
        "HSET c title Ärmel body 'e\\-mail' tags '' price 5.5 v cc",
        "HSET d title run",
        "HSET invalid title run price cheap",
        "SET string run",
    ] {
        client.run(line);
    }
    (server, client)
}

#[test]
fn queries_match_these_documents() {
    simulate!();
    let (_server, mut client) = shop();
    for (query, dialect, expected) in [
        ("*", 1, "a b c d"),
        ("run", 2, "a d"),
        ("the", 2, ""),
        ("the ROAD", 2, "a b"),
        ("ärmel", 2, "c"),
        ("e\\-mail", 2, "c"),
        ("light road | bike", 2, "a b"),
        ("bike | light shoes", 1, "a b"),
        ("(light) (road) | bike", 1, "a"),
        ("-light road", 2, "b"),
        ("-light road", 1, "b c d"),
        ("@title:road runs", 2, "b"),
        ("@title:road runs", 1, ""),
        ("@title|body:(bike | light)", 2, "a b"),
        ("\"shoes for the road\"", 2, "a"),
        ("\"road shoes\"", 2, ""),
        ("\"shoes light\"", 2, ""),
        ("(road light)=>{$slop: 1}", 2, "a"),
        ("(road light)=>{$slop: 0}", 2, ""),
        ("(road light)=>{$inorder: true}", 2, ""),
        ("runn* | *ike", 2, "a b"),
        ("*rme*", 2, "c"),
        ("w'b?k*'", 2, "b"),
        ("%bake% | %%sohes%%", 2, "a b"),
        ("~bike road", 2, "a b"),
        ("@tags:{SPORT}", 2, "a b"),
        ("@tags:{ x\\-1 | none }", 2, "a"),
        ("@tags:{$word*}", 2, "a b"),
        ("@tags:{\"\"}", 2, "c"),
        ("ismissing(@tags)", 2, "d"),
        ("@n:[80 +inf]", 2, "a b"),
        ("@n:[(5.5 (900]", 2, "a"),
        ("@n:[$number]", 2, "a"),
        ("@n!=80", 2, "b c"),
        ("-@n:[-inf inf]", 2, "d"),
        ("@at:[13 52 100 km]", 2, "a"),
        ("@at:[2.35 48.85 0 m]", 2, "b"),
        ("@v:[VECTOR_RANGE 1 $vector]", 2, "a b"),
        ("-@v:[VECTOR_RANGE 0.99 $vector]", 2, "b c d"),
        ("(-light)=>[KNN 1 @v $vector EF_RUNTIME 5]", 2, "b"),
        ("@unknown:{x} | bike", 1, "b"),
    ] {
        let options = format!("NOCONTENT DIALECT {dialect} PARAMS 6 word spo number 80 vector aa");
        let reply = client
            .run_words(&Vec::from_iter(["FT.SEARCH", "i", query].into_iter().chain(options.split(' '))));
        let mut keys =
            Vec::from_iter(reply.as_elements().unwrap()[1..].iter().map(|key| key.as_text().unwrap()));
        keys.sort_unstable();
        assert_eq!(keys.join(" "), expected, "{query} in dialect {dialect}");
    }
}

#[test]
fn options_shape_the_reply() {
    simulate!();
    let (_server, mut client) = shop();
    check(
        &mut client,
        &[
            ("FT.SEARCH i @n:[5.5] RETURN 5 n AS cost v none", "[1 c [cost 5.5 v cc]]"),
            ("FT.SEARCH i run VERBATIM", "[1 d [title run]]"),
            ("FT.SEARCH i * SORTBY n DESC NOCONTENT", "[4 b a c d]"),
            ("FT.SEARCH i * SORTBY title NOCONTENT LIMIT 1 2", "[4 d a]"),
            ("FT.SEARCH i road WITHSCORES SCORER DISMAX NOCONTENT", "[2 b 3 a 1]"),
            ("FT.SEARCH i 'bike | light=>{$weight: 9}' NOCONTENT", "[2 a b]"),
            ("FT.SEARCH i '*=>[KNN 2 @v $b AS d]' PARAMS 2 b cc RETURN 1 d", "[2 c [d 0] b [d 5]]"),
            (
                "FT.SEARCH i '*=>[KNN 2 @v $b]' PARAMS 2 b cc SORTBY n DESC RETURN 1 __v_score",
                "[2 b [__v_score 5] c [__v_score 0]]",
            ),
            (
                "FT.AGGREGATE i * GROUPBY 0 REDUCE COUNT 0 AS all REDUCE AVG 1 @n REDUCE MIN 1 @n AS low",
                "[1 [all 4 __generated_aliasavgn 328.5 low 5.5]]",
            ),
            (
                "FT.AGGREGATE i * LOAD 1 __key APPLY '-@n * 2 + 2^3' AS x FILTER '@x < 0 && @__key != \"b\"' SORTBY 2 @x DESC",
                "[2 [__key c n 5.5 x -3] [__key a n 80 x -152]]",
            ),
            (
                "FT.CREATE j ON JSON SCHEMA $.tags[*] AS t TAG $.on AS on TAG $.n AS n NUMERIC $.v AS v VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC IP",
                "OK",
            ),
            ("JSON.SET j $ '{\"tags\":[\"a,b\",\"c\"],\"on\":true,\"n\":[1,7],\"v\":[2]}'", "OK"),
            (
                "FT.SEARCH j '@t:{a\\,b} @on:{true} @n:[7 8]' RETURN 5 t $.n AS all on",
                "[1 j [t a,b all [1,7] on 1]]",
            ),
            (
                "FT.SEARCH j '*=>[KNN 1 @v $b]' PARAMS 2 b \"\\x00\\x00\\x00\\x40\" RETURN 1 __v_score",
                "[1 j [__v_score -3]]",
            ),
        ],
    );
    assert_eq!(
        ["num_docs", "hash_indexing_failures", "indexing"].map(|name| info(&mut client, "i", name)),
        ["4", "1", "0"]
    );

    let first = ask(&mut client, "FT.AGGREGATE i * LOAD 1 @__key WITHCURSOR COUNT 1");
    let cursor = first.strip_prefix("[[4 [__key a]] ").and_then(|rest| rest.strip_suffix(']')).expect(&first);
    check(
        &mut client,
        &[
            (&format!("FT.CURSOR READ j {cursor}"), "-Cursor not found"),
            (&format!("FT.CURSOR READ i {cursor} COUNT 2"), &format!("[[4 [__key b] [__key c]] {cursor}]")),
            (&format!("FT.CURSOR READ i {cursor}"), "[[4 [__key d]] 0]"),
            (&format!("FT.CURSOR DEL i {cursor}"), "-Cursor not found"),
        ],
    );
    client.run("HELLO 3");
    let envelope = "[attributes [] format STRING results [[id d extra_attributes [title run] values []]] total_results 1 warning []]";
    check(&mut client, &[("FT.SEARCH i run VERBATIM", envelope)]);
}

#[test]
fn errors_name_their_cause() {
    simulate!();
    let (_server, mut client) = shop();
    check(
        &mut client,
        &[
            ("FT.SEARCH none *", "-Unknown index name"),
            ("FT.SEARCH i '(road'", "-Syntax error at offset 5: expected ')' at the end"),
            ("FT.SEARCH i '@n:[1 x]'", "-Syntax error at offset 5: expected a number"),
            ("FT.SEARCH i @title:{x}", "-Syntax error at offset 8: expected a TAG field"),
            ("FT.SEARCH i @none:x DIALECT 2", "-Unknown field at offset 0 near 'none'"),
            ("FT.SEARCH i $x", "-ERR No such parameter 'x'"),
            ("FT.SEARCH i '*=>[KNN 1 @v $b]' PARAMS 2 b abc", "-ERR The query vector has 3 bytes"),
            ("FT.SEARCH i * SORTBY none", "-ERR Property 'none' not loaded nor in schema"),
            ("FT.SEARCH i * LIMIT 0 1000001", "-ERR LIMIT exceeds maximum"),
            ("FT.SEARCH i * HIGHLIGHT", "-ERR HIGHLIGHT is not supported"),
            ("FT.SEARCH i * DIALECT 3", "-ERR DIALECT 3 is not supported"),
            ("FT.AGGREGATE i * APPLY upper(@title)", "-ERR The function 'upper' is not supported"),
            ("FT.AGGREGATE i * APPLY @title+1", "-ERR Cannot convert 'Running shoes' to a number"),
            ("FT.SYNDUMP i", "-ERR unknown command 'FT.SYNDUMP': it is not supported"),
            ("FT.CREATE j SCHEMA x TAG x TEXT", "-ERR Duplicate field in schema: 'x'"),
            ("FT.CREATE j SCHEMA x GEOSHAPE", "-ERR GEOSHAPE is not supported"),
            ("FT.CREATE j ON JSON SCHEMA $.[ TAG", "-ERR invalid JSON path"),
            ("FT.CREATE j SCHEMA v VECTOR FLAT 2 DIM 3", "-ERR A vector field needs TYPE"),
        ],
    );
}
