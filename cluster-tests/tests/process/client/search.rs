//! The typed search API, and JSON documents in several slots.

use std::time::Duration;

use nuthatch_client::search::{
    Aggregation, Field, Index, Metric, Order, Query, Reducer, Vector, escape, words,
};
use nuthatch_client::{Json, cmd};

use super::{Deployment, KEYS, Outcome};

mod books {
    against!(@test queries_find_books standalone Standalone);
    against!(@test queries_find_books cluster Cluster);
}

mod documents {
    against!(@test documents_are_split_by_slot standalone Standalone);
    against!(@test documents_are_split_by_slot cluster Cluster);
}

async fn queries_find_books(deployment: Deployment) -> Outcome {
    let client = deployment.client().await;
    let index = Index::of_hashes("books")
        .prefix("book:")
        .field(Field::text("title").weight(2.0).no_stem())
        .field(Field::tag("genre").sortable().separator(';').case_sensitive().index_missing())
        .field(Field::vector("embedding", 2, Metric::L2));
    client.ft_create(&index).await?;
    client.ft_alter("books", &Field::numeric("year")).await?;
    client.ft_alias_update("catalog", "books").await?;
    let odd = "a, b | c} *";
    for n in 0..30_u16 {
        let key = format!("book:{n}");
        let fields =
            [("title", format!("volume {n}")), ("genre", ["novel", odd][usize::from(n % 2)].to_owned())];
        let vector = [("embedding", Vector([f32::from(n), 0.0]))];
        client
            .atomic((cmd::hset(&key, fields), cmd::hset(&key, [("year", 1900 + n)]), cmd::hset(&key, vector)))
            .await?;
    }

    let query =
        Query::new("@genre:{$genre}").param("genre", odd).nearest("embedding", 12, Vector([8.75, 0.0]));
    let hits = client.ft_search("catalog", &query).await?.hits;
    assert_eq!((hits.len(), &hits[0].key[..], hits[0].distance), (12, &b"book:9"[..], Some(0.0625)));
    assert_eq!(hits[1].fields.get("embedding")?, Some(Vector(vec![7.0, 0.0])));
    let query = Query::new("*").nearest("embedding", 1, Vector([4.0, 1.0])).returning(["year"]);
    let hit = client.ft_search("books", &query).await?.hits.remove(0);
    assert_eq!((hit.distance, hit.fields.decode()?), (Some(1.0), vec![("year".to_owned(), 1904)]));

    let query = Query::new(format!("volume @genre:{{{}}}", escape(odd)))
        .sort_by("year", Order::Descending)
        .limit(1, 2)
        .with_scores()
        .returning(cmd::NONE)
        .timeout(Duration::from_secs(2));
    let page = client.ft_search("books", &query).await?;
    assert_eq!(
        (page.total, Vec::from_iter(page.hits.iter().map(|hit| &hit.key[..]))),
        (15, vec![&b"book:27"[..], b"book:25"])
    );
    assert!(page.hits[0].score.is_some() && page.hits[0].distance.is_none());

    client.hset("book:wells", &[("title", "The Time Machine")]).await?;
    for (text, total) in [
        ("time machine", 1),
        ("machine, (the) TIME!", 1),
        ("-time", 1),
        ("time | volume", 0),
        ("time travel", 0),
        (" *) ", 0),
        ("", 0),
    ] {
        for query in [words(text), format!("@title:{}", words(text))] {
            assert_eq!(client.ft_search("books", &Query::new(&query)).await?.total, total, "{query}");
        }
    }
    assert_eq!(
        client.ft_search("books", &Query::new(escape("time machine"))).await?.total,
        0,
        "it is one word"
    );

    let genres = Aggregation::new("@year:[$first +inf]")
        .param("first", 1910)
        .load(["year", "genre"])
        .apply("@year - 1900", "number")
        .filter("@number < 15")
        .group_by(
            ["genre"],
            [Reducer::count("books"), Reducer::sum("number", "sum"), Reducer::max("year", "last")],
        )
        .sort_by("books", Order::Descending)
        .limit(0, 1);
    let rows = client.ft_aggregate("books", &genres).await?;
    assert_eq!((rows.len(), rows[0].get("genre")?), (1, Some("novel".to_owned())));
    assert_eq!([rows[0].get("books")?, rows[0].get("sum")?, rows[0].get("last")?], [3, 36, 1914].map(Some));

    client.ft_drop_index("books").await?;
    assert!(client.ft_list().await?.is_empty() && client.ft_search("books", &query).await.is_err());
    Ok(())
}

async fn documents_are_split_by_slot(deployment: Deployment) -> Outcome {
    let client = deployment.client().await;
    let document = |n: u8| Json(serde_json::json!({ "n": n, "v": [n, 1] }));
    client.json_mset((0..).zip(KEYS).map(|(n, key)| (key, "$", document(n)))).await?;
    let keys = [KEYS[2], "missing", KEYS[0], KEYS[1]];
    assert_eq!(client.json_mget(keys, "$.n").await?[..2], [Some("[2]".to_owned()), None]);
    for path in ["$.n", ".n"] {
        assert_eq!(client.json_mget_as::<u8>(keys, path).await?, [Some(2), None, Some(0), Some(1)]);
    }
    assert_eq!(client.json_get_as(KEYS[1], "$.v").await?, Some([1, 1]));
    assert_eq!(client.json_get_as::<u8>(KEYS[1], "$.none").await?, None);
    assert!(
        client.json_get_as::<u8>(KEYS[1], "$").await.is_err_and(|error| error.to_string().contains("map"))
    );

    let index = Index::of_json("documents").field(Field::vector("$.v", 2, Metric::Cosine).alias("v"));
    client.ft_create(&index).await?;
    let query = Query::new("*").nearest("v", 1, Vector([3.0, 3.0]));
    let hits = client.ft_search("documents", &query).await?.hits;
    assert_eq!(hits[0].fields.get("$")?, Some(document(1)));
    Ok(())
}
