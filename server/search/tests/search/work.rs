//! Work on one large document takes many steps, and sees one version of it.

use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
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

#[test]
fn a_document_stays_in_an_index_whose_path_filters_many_elements() {
    let mut shard = Shard::new(32 << 20);
    let set = format!("JSON.SET d $ [{}9]", "1,".repeat(8_000));
    shard.load(&["FT.CREATE i ON JSON SCHEMA $[?(@>5)] AS n NUMERIC", &set]);
    assert_eq!(shard.send("FT.SEARCH i '@n:[9 9]' NOCONTENT"), "1 d");
}
