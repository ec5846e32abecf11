//! Work on one large document takes many steps, and sees one version of it.

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use velodrome_search::Progress;

use crate::shard::{Shard, plain, words};

/// The most bytes that clauses may scan in a step, on average.
const STEP_BYTES_MAX: usize = 200_000;

fn with_document(text: &str) -> Shard {
    let mut shard = Shard::new(32 << 20);
    shard.load(&["FT.CREATE i SCHEMA text TEXT tag TAG", "HSET d n 1"]);
    shard.run(["HSET", "d", "text", text, "tag", text].map(Vec::from).into());
    shard.settle();
    shard
}

fn text_of(count: usize) -> String {
    (0..count).map(|number| format!("w{number}")).collect::<Vec<_>>().join(",")
}

#[test]
fn generated_queries_pause_in_proportion_to_their_work() {
    for seed in 0..12 {
        let rng = &mut SmallRng::seed_from_u64(seed);
        let count = rng.random_range(3_000..9_000);
        let (text, at) = (text_of(count), rng.random_range(1..count));
        let forms = ["x#", "*x#*", "x#*", "\"w1 x#\"", "@tag:{*x#}", "@tag:{x#}"];
        let form = forms[seed as usize % forms.len()];
        let clauses: Vec<_> =
            (0..rng.random_range(50..100)).map(|it| form.replace('#', &it.to_string())).collect();
        let request = format!(
            "FT.SEARCH i '{}|\"w{} w{at}\"' RETURN 1 n DIALECT 2",
            clauses.join("|"),
            at - 1
        );
        let mut shard = with_document(&text);
        let (mut running, mut steps) = (shard.begin(words(&request)).unwrap(), 1);
        while shard.step(&mut running) == Ok(Progress::Paused) {
            shard.load(&["HSET d n 2 text other tag other"]);
            steps += 1;
        }
        assert_eq!(plain(&shard.finish(running)), "1 d n 1", "seed {seed}");
        assert!(steps * STEP_BYTES_MAX > clauses.len() * text.len(), "seed {seed}: {steps}");
    }
}

#[test]
fn phrases_are_found_across_the_steps_of_a_text() {
    let mut shard = with_document(&text_of(8_000));
    for first in (0..7_500).step_by(250) {
        let phrase: Vec<_> = (first..first + 500).map(|number| format!("w{number}")).collect();
        assert_eq!(shard.send(&format!("FT.SEARCH i '\"{}\"' NOCONTENT", phrase.join(" "))), "1 d");
    }
}

#[test]
fn a_timeout_ends_a_query_within_its_document() {
    let mut shard = with_document(&text_of(8_000));
    let mut running = shard.begin(words("FT.SEARCH i absent TIMEOUT 5")).unwrap();
    assert_eq!(shard.step(&mut running), Ok(Progress::Paused));
    shard.ctx.now_ms += 6;
    assert!(shard.step(&mut running).is_err_and(|it| it.contains("Timeout")));
}

/// A shard whose dirty document `d` has the tag `last` and the number 9 behind `count` others.
fn with_long_document(is_json: bool, count: usize) -> Shard {
    let (mut shard, tags) = (Shard::new(32 << 20), text_of(count));
    let json = format!(r#"{{"all":[{}9],"tag":"{tags},last"}}"#, "1,".repeat(count));
    match is_json {
        true => shard.load(&[
            "FT.CREATE i ON JSON SCHEMA $.tag AS tag TAG SEPARATOR , $.all[?(@>5)] AS n NUMERIC",
            &format!("JSON.SET d $ '{json}'"),
        ]),
        false => shard.load(&[
            "FT.CREATE i SCHEMA tag TAG n NUMERIC",
            &format!("HSET d n 9 tag {tags},last"),
        ]),
    }
    // Only the keys are listed.
    assert_eq!(shard.send("FT.SEARCH i @tag:{other}"), "0");
    shard
}

/// Runs a command, and `between` whenever it pauses. Returns the reply and the number of pauses.
fn run_with(shard: &mut Shard, request: &str, between: impl Fn(&mut Shard)) -> (String, usize) {
    let (mut running, mut pauses) = (shard.begin(words(request)).unwrap(), 0);
    while shard.step(&mut running) == Ok(Progress::Paused) {
        between(shard);
        pauses += 1;
        assert!(pauses < 100_000, "{request} does not end");
    }
    (plain(&shard.finish(running)), pauses)
}

#[test]
fn a_long_document_is_indexed_in_steps_while_queries_read_it() {
    const QUERY: &str = "FT.SEARCH i '@tag:{last} @n:[9 9]' SORTBY n RETURN 1 n";
    for is_json in [false, true] {
        let mut shard = with_long_document(is_json, 10_000);
        let before = shard.engine.external_bytes();
        assert!((0..50).all(|_| shard.maintain()) && shard.engine.external_bytes() == before);
        let (reply, pauses) = run_with(&mut shard, QUERY, |shard| _ = shard.maintain());
        assert!(reply == "1 d n 9" && pauses > 100, "{reply} after {pauses}");
        shard.settle();
        assert!(shard.engine.external_bytes() > before + 10_000 * 16, "it has the tags");
        let (reply, pauses) = run_with(&mut shard, "FT.SEARCH i @tag:{w7} NOCONTENT", |_| ());
        assert_eq!((&reply[..], pauses), ("1 d", 0));
    }
}

#[test]
fn writes_neither_starve_the_readers_of_a_long_document_nor_leave_old_values() {
    let mut shard = with_long_document(false, 10_000);
    let write = |shard: &mut Shard| {
        shard.load(&["HINCRBY d n 1"]);
        shard.maintain();
    };
    assert_eq!(run_with(&mut shard, "FT.SEARCH i @tag:{last} RETURN 1 n", write).0, "1 d n 9");
    assert!(run_with(&mut shard, "FT.INFO i", write).0.contains("num_docs 1 "));
    shard.load(&["HSET d n -1"]);
    shard.settle();
    assert_eq!(shard.send("FT.SEARCH i '@n:[-1 -1]' NOCONTENT"), "1 d");
}

#[test]
fn a_long_document_that_does_not_parse_is_never_found() {
    let mut shard = with_long_document(false, 10_000);
    shard.load(&["HSET d n bad"]);
    for _ in ["dirty", "rejected"] {
        assert_eq!(shard.send("FT.SEARCH i @tag:{last}"), "0");
        assert!(shard.send("FT.INFO i").contains("hash_indexing_failures 1 "));
        shard.settle();
    }
}

#[test]
fn ranking_and_copying_a_long_document_take_steps() {
    let (mut shard, pad) = (Shard::new(32 << 20), "x".repeat(2 << 20));
    shard.load(&[
        "FT.CREATE i ON JSON SCHEMA $.t AS t TEXT $.v AS v VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2",
        &format!(r#"JSON.SET long $ '{{"pad":"{pad}","t":"a","v":[1]}}'"#),
        r#"JSON.SET short $ '{"t":"b","v":[2]}'"#,
    ]);
    shard.settle();
    for (query, start) in [
        ("* SORTBY t NOCONTENT", "2 long short"),
        ("'*=>[KNN 1 @v $x]' PARAMS 2 x <0> NOCONTENT DIALECT 2", "1 long"),
        ("* LIMIT 0 1", r#"2 long $ {"pad":"xxx"#),
    ] {
        let (reply, pauses) = run_with(&mut shard, &format!("FT.SEARCH i {query}"), |_| ());
        assert!(reply.starts_with(start) && pauses >= 30, "{query}: {reply:.40} after {pauses}");
    }
}

#[test]
fn a_document_stays_in_an_index_whose_path_filters_many_elements() {
    let mut shard = Shard::new(32 << 20);
    let set = format!("JSON.SET d $ [{}9]", "1,".repeat(8_000));
    shard.load(&["FT.CREATE i ON JSON SCHEMA $[?(@>5)] AS n NUMERIC", &set]);
    assert_eq!(shard.send("FT.SEARCH i '@n:[9 9]' NOCONTENT"), "1 d");
}
