//! Generated text against serde_json, with every token at every place in a block.

use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde_json::Value;

use super::*;

const WORDS: [&str; 9] = ["0", "-0", "12", "-3.50", "1e5", "2.5E-07", "true", "false", "null"];
const CHARACTERS: [&str; 14] = [
    "a",
    "é",
    " ",
    ",",
    ":",
    "[",
    "}",
    r#"\""#,
    r"\\",
    r"\\\\",
    r"\n",
    r"\/",
    r"\u00e9",
    r"\ud83d\uDE00",
];
const MISTAKES: &[u8] = b"\"\\,:[]{} \n\x0c\x01-+.eE0159atudD";

/// Arrays and objects as text, with the compact text of their children.
#[derive(Default)]
struct Sample {
    spaced: String,
    compact: String,
    children: Vec<String>,
}

impl Sample {
    fn container(rng: &mut SmallRng, depth: usize) -> Self {
        let (mut sample, is_object) = (Self::default(), rng.random());
        sample.push(if is_object { "{" } else { "[" }, rng);
        for index in 0..rng.random_range(0..6) {
            if index > 0 {
                sample.push(",", rng);
            }
            let start = sample.compact.len();
            if is_object {
                sample.push(&string(rng), rng);
                sample.push(":", rng);
            }
            match rng.random_range(0..if depth > 0 { 4 } else { 2 }) {
                0 => sample.push(WORDS.choose(rng).unwrap(), rng),
                1 => sample.push(&string(rng), rng),
                _ => {
                    let inner = Self::container(rng, depth - 1);
                    sample.spaced += &inner.spaced;
                    sample.compact += &inner.compact;
                }
            }
            sample.children.push(sample.compact[start..].to_owned());
        }
        sample.push(if is_object { "}" } else { "]" }, rng);
        sample
    }

    fn push(&mut self, token: &str, rng: &mut SmallRng) {
        self.compact += token;
        self.spaced += token;
        match rng.random_range(0..40) {
            0 => self.spaced += &" ".repeat(rng.random_range(0..150)),
            1..8 => self.spaced += [" ", "\n", "\r\n\t"].choose(rng).unwrap(),
            _ => {}
        }
    }
}

fn string(rng: &mut SmallRng) -> String {
    let piece = |rng: &mut SmallRng| {
        let count = if rng.random_ratio(1, 20) { rng.random_range(0..200) } else { 1 };
        CHARACTERS.choose(rng).unwrap().repeat(count)
    };
    let text: String = (0..rng.random_range(0..4)).map(|_| piece(rng)).collect();
    format!("\"{text}\"")
}

fn samples() -> impl Iterator<Item = (u64, Sample, SmallRng)> {
    (0..400).map(|seed| {
        let mut rng = SmallRng::seed_from_u64(seed);
        (seed, Sample::container(&mut rng, seed as usize % 4), rng)
    })
}

#[test]
fn well_formed_text_is_plain_and_loses_only_its_white_space() {
    for (seed, Sample { spaced, compact, .. }, _) in samples() {
        for text in [&spaced, &compact] {
            let got = compact_if_plain(text.as_bytes());
            assert_eq!(got.as_deref(), Some(compact.as_bytes()), "seed {seed}: {text}");
        }
    }
}

#[test]
fn damaged_text_is_plain_only_if_a_parser_accepts_it() {
    for (seed, sample, mut rng) in samples() {
        for _ in 0..30 {
            let mut text =
                [&sample.spaced, &sample.compact][rng.random_range(0..2)].clone().into_bytes();
            let (at, mistake) =
                (rng.random_range(0..text.len()), *MISTAKES.choose(&mut rng).unwrap());
            match rng.random_range(0..7) {
                0 => text.truncate(at),
                1 | 2 => drop(text.remove(at)),
                3 | 4 => text.insert(at, mistake),
                _ => text[at] = mistake,
            }
            let text = String::from_utf8_lossy(&text);
            let is_valid = serde_json::from_str::<Value>(&text).is_ok();
            assert!(is_valid || !is_plain(text.as_bytes()), "seed {seed}: {text}");
        }
    }
}

#[test]
fn every_short_sequence_of_tokens_is_judged_as_by_a_parser() {
    const TOKENS: [&str; 9] = ["[", "]", "{", "}", ",", ":", "\"a\"", "1", " "];
    for number in 0..TOKENS.len().pow(4) {
        let token = |place| TOKENS[number / TOKENS.len().pow(place) % TOKENS.len()];
        let tokens: String = (0..4).map(token).collect();
        // The end of the first block falls among the tokens.
        let space = " ".repeat(55 + number % 8);
        for (before, after) in [("[", "]"), ("{", "}"), ("{\"a\":", "}"), ("[{", "}]")] {
            let text = [before, &space, &tokens, after].concat();
            let is_valid = serde_json::from_str::<Value>(&text).is_ok();
            assert_eq!(is_plain(text.as_bytes()), is_valid, "{text}");
        }
    }
}

#[test]
fn what_some_parsers_reject_is_not_plain() {
    let nested = |depth| "[".repeat(depth) + &"]".repeat(depth);
    let number = |digits| format!("[{}e99]", "9".repeat(digits));
    assert!(is_plain(nested(63).as_bytes()) && is_plain(number(100).as_bytes()));
    let surrogates =
        [r#"["\ud83d"]"#, r#"["\ude00"]"#, r#"["\ud83d\ud83d\ude00"]"#, r#"["\\ud83d\ude00"]"#];
    for text in ["", " ", "1", "[1e100]", "[01]", "[]\x0c", &nested(64), &number(101)]
        .iter()
        .chain(&surrogates)
    {
        assert!(!is_plain(text.as_bytes()), "{text}");
    }
}

#[test]
fn a_scan_finds_the_children_in_steps_of_any_length() {
    for (seed, Sample { compact, children, .. }, mut rng) in samples() {
        let ranges = child_ranges(compact.as_bytes());
        let found: Vec<_> = ranges.iter().map(|range| &compact[range.clone()]).collect();
        assert_eq!(found, children, "seed {seed}");

        let text = format!("{compact},[1,2]],3");
        let (mut scan, mut ends) = (Scan::new(text.as_bytes(), 1), Vec::new());
        let end = (0..text.len()).find_map(|_| {
            scan.skip_children(rng.random_range(1..300), |commas| {
                ends.extend(commas);
                None
            })
        });
        assert_eq!(end, Some(compact.len() - 1), "seed {seed}");
        let commas = ranges.iter().skip(1).map(|range| range.start - 1);
        assert_eq!(ends, commas.collect::<Vec<_>>(), "seed {seed}");

        let string = string(&mut rng);
        let text = format!("{string}:{compact}");
        assert_eq!(string_len(text.as_bytes()), Some(string.len()), "seed {seed}");
    }
}

#[test]
fn runs_end_at_every_special_byte_and_at_no_other() {
    for (byte, len) in (0..=u8::MAX).flat_map(|byte| [(byte, 19), (byte, 39), (byte, 110)]) {
        for at in 0..len {
            let mut text = vec![b'a'; len];
            text[at] = byte;
            let ends = byte < b' ' || b"\"\\".contains(&byte);
            assert_eq!(plain_len(&text), if ends { at } else { len });
        }
    }
}

#[test]
fn strings_are_quoted_as_by_serde() {
    let mut rng = SmallRng::seed_from_u64(0);
    let all_of_ascii = (0..128).map(char::from).collect();
    let random = (0..400).map(|_| serde_json::from_str::<String>(&string(&mut rng)).unwrap());
    for text in random.chain([all_of_ascii]) {
        let mut quoted = Vec::new();
        quote(text.as_bytes(), &mut quoted);
        assert_eq!(quoted, serde_json::to_vec(&text).unwrap(), "{text:?}");
    }
}

#[test]
fn strings_are_unescaped_as_by_serde_in_steps_of_any_length() {
    let mut rng = SmallRng::seed_from_u64(0);
    let all_escapes = r#""\"\\\/\b\f\n\r\t\u0000\uFFFF""#.to_owned();
    let strings: Vec<_> = (0..1000).map(|_| string(&mut rng)).chain([all_escapes]).collect();
    for string in strings {
        let (mut rest, mut text) = (&string.as_bytes()[1..string.len() - 1], Vec::new());
        while !rest.is_empty() {
            rest = &rest[unescape(rest, rng.random_range(1..300), &mut text)..];
        }
        assert_eq!(text, serde_json::from_str::<String>(&string).unwrap().as_bytes(), "{string}");
    }
}
