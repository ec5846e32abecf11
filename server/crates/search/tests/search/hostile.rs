//! No definition and no query makes a shard panic. `fuzz/` has the same with coverage guidance.

use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use crate::commands::hashes;
use crate::shard::words;

const TOKENS: &str = "( ) ( ) | - * @tag: @n: @text: @v: @text|title: { } [ ] \" ' \\ $x $ => =>[KNN \
                      @v AS 1 1.5 -inf VECTOR_RANGE =>{$YIELD_DISTANCE_AS: d} fox the , ; é w' \
                      @tag:{red} @n:[1,2]";

#[test]
fn random_queries_get_a_reply() {
    let (rng, mut shard) = (&mut SmallRng::seed_from_u64(1), hashes());
    let tokens: Vec<_> = TOKENS.split(' ').chain([" "; 8]).collect();
    let mut accepted = 0;
    for round in 0..50_000 {
        let mut request =
            words(&format!("FT.SEARCH i _ PARAMS 2 x <1,2> DIALECT {}", 1 + round % 2));
        let query = (0..rng.random_range(1..9)).flat_map(|_| tokens.choose(rng).unwrap().bytes());
        request[2] = query.collect();
        accepted += usize::from(shard.run(request)[0] == b'*');
    }
    assert!(accepted > 1_000, "only {accepted} queries were valid");
}

#[test]
fn mutated_commands_get_a_reply() {
    let (rng, mut shard) = (&mut SmallRng::seed_from_u64(2), hashes());
    let requests = [
        "FT.CREATE x ON HASH PREFIX 1 d: STOPWORDS 1 fox SCORE 1 SCHEMA n AS m NUMERIC tag TAG \
         SEPARATOR , v VECTOR HNSW 8 TYPE FLOAT32 DIM 2 DISTANCE_METRIC IP M 4",
        "FT.SEARCH i '*=>[KNN 2 @v $x AS d]' PARAMS 2 x <1,2> RETURN 3 d AS e SORTBY n DESC LIMIT 1 1",
    ];
    let others = words("0 -1 9223372036854775807 '' JSON $ $..a <3e38,-3e38> AS");
    for round in 0..2_000 {
        let mut request = words(requests[round % 2]);
        for _ in 0..rng.random_range(1..3) {
            let at = rng.random_range(2..request.len());
            match rng.random_range(0..3) {
                0 => _ = request.remove(at),
                _ => request[at].clone_from(others.choose(rng).unwrap()),
            }
        }
        if shard.run(request) == b"+OK\r\n" {
            shard.load(&["FT.INFO x", "FT.SEARCH x *", "FT.DROPINDEX x"]);
        }
    }
}
