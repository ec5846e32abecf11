//! Documents and paths from outside, valid and not.

use rand::RngExt;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use serde_json::Value;

use super::super::number::Number;
use super::model::{Path, Tree};
use super::{Key, for_each_seed};
use crate::limits::PACKED_STEP_BYTES;

const JSON_PIECES: &str = r#"" \ \u \ud83d \ude00 \u0061 \/ , : [ ] { } - 0 1 . e + "a":0, true n"#;
const PATH_PIECES: &str =
    r#"$ @ . .. * [ ] ( ) ? , : ' " \ - 0 99999999999999999999 == =~ < && || a é"#;

/// Removes some characters, and inserts some of the pieces or white space.
fn mutate(rng: &mut SmallRng, text: &str, pieces: &str) -> String {
    let pieces: Vec<_> = pieces.split(' ').chain([" ", "\n", ""]).collect();
    let mut characters: Vec<char> = text.chars().collect();
    for _ in 0..rng.random_range(1..4) {
        let start = rng.random_range(0..=characters.len());
        let end = characters.len().min(start + rng.random_range(0..2));
        characters.splice(start..end, pieces.choose(rng).expect("there are pieces").chars());
    }
    characters.into_iter().collect()
}

#[test]
fn the_parser_agrees_with_serde_json() {
    for_each_seed(5000, |rng| {
        let text = Tree::random(rng, 2).to_string();
        let (text, mut key) = (mutate(rng, &text, JSON_PIECES), Key::new("0"));
        let reply = key.run(&["SET", "$", &text]);
        match serde_json::from_str::<Value>(&text) {
            Ok(value) => {
                assert_eq!(reply, "+OK", "{text}");
                assert_eq!(serde_json::from_str::<Value>(key.text()).ok(), Some(value), "{text}");
                assert_eq!(Key::new(key.text()).text(), key.text(), "{text}");
            }
            Err(error) => assert_eq!((reply, key.text()), (format!("-{error}"), "0"), "{text}"),
        }
    });
}

/// The parser copies the numbers that look canonical.
#[test]
fn a_copied_number_is_canonical() {
    for_each_seed(5000, |rng| {
        let sign = if rng.random() { "-" } else { "" };
        let whole = rng.random::<u64>() >> rng.random_range(0..64) >> rng.random_range(0..64);
        let (zeros, fraction) =
            ("0".repeat(rng.random_range(0..7)), rng.random::<u32>() >> rng.random_range(0..32));
        for text in [format!("{sign}{whole}"), format!("{sign}{whole}.{zeros}{fraction}")] {
            let mut canonical = Vec::new();
            Number::of(text.as_bytes()).write(&mut canonical);
            assert_eq!(Key::new(&text).value, Some(canonical), "{text}");
        }
    });
}

#[test]
fn a_repeated_name_has_its_first_place_and_its_last_value() {
    let key = Key::new(r#"{"a": {"x": 1, "x": 2}, "b": 0, "\u0061": {"y": [], "z": 3, "y": 4}}"#);
    assert_eq!(key.text(), r#"{"a":{"y":4,"z":3},"b":0}"#);
    let object = |numbers: std::ops::Range<usize>| {
        let members: Vec<_> = numbers.map(|it| format!(r#""{}":{it}"#, it % 5000)).collect();
        format!("{{{}}}", members.join(","))
    };
    assert_eq!(Key::new(&object(0..15_000)).text(), object(10_000..15_000));
}

#[test]
fn a_character_or_an_escape_may_span_two_steps() {
    for shift in 0..8 {
        let string = format!(r#""{}\\\"😀\u0001""#, "a".repeat(PACKED_STEP_BYTES - shift - 2));
        let mut key = Key::new(&format!("[{string},7]"));
        assert_eq!(key.text(), format!("[{string},7]"));
        assert_eq!(key.run(&["GET", "[1]"]), "$1 7");
        assert_eq!(key.run(&["STRLEN", "[0]"]), format!(":{}", PACKED_STEP_BYTES - shift + 5));
    }
    let reply = Key::new("0").run(&[&b"SET"[..], b"$", b"\"\xf0\x9f\""]);
    assert_eq!(reply, "-Couldn't parse as UTF-8 string");
}

#[test]
fn any_path_leaves_a_canonical_document() {
    let commands: [&[&str]; 6] = [
        &["GET"],
        &["SET", "{}"],
        &["DEL"],
        &["MERGE", r#"{"a":{"b":1}}"#],
        &["ARRPOP"],
        &["RESP"],
    ];
    for_each_seed(5000, |rng| {
        let (document, path) = (Tree::random(rng, 3).to_string(), Path::random(rng).to_string());
        let (mut key, path) = (Key::new(&document), mutate(rng, &path, PATH_PIECES));
        let mut words = commands.choose(rng).expect("there are commands").to_vec();
        words.insert(1, &path);
        if key.run(&words).starts_with('-') {
            assert_eq!(key.text(), document, "{words:?}");
        } else if key.value.is_some() {
            assert_eq!(Key::new(key.text()).text(), key.text(), "{document} {words:?}");
        }
    });
}
