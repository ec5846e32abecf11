//! Regular expressions, beside another implementation.

use rand::RngExt;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;

use super::{Key, for_each_seed};

const ATOMS: &str =
    r"a a b B é . \d \w \W \s [ab] [^a] [a-cé-ü] [^\dB] [[:upper:]] [[:^alpha:]1] \xe9 \n (?:)";
const ASSERTIONS: &str =
    r"^ $ \A \z \b \B \< \> \b{start-half} \b{end-half} (?i) (?-i) (?m) (?s) (?mR)";
const REPETITIONS: &str = "? * + *? {0} {2} {0,2} {2,} {1,3}";

fn one_of(list: &'static str, rng: &mut SmallRng) -> &'static str {
    list.split(' ').collect::<Vec<_>>().choose(rng).expect("it is not empty")
}

fn pattern(depth: u32, rng: &mut SmallRng) -> String {
    match rng.random_range(0..if depth == 0 { 4 } else { 12 }) {
        0..3 => one_of(ATOMS, rng).to_owned(),
        3 => one_of(ASSERTIONS, rng).to_owned(),
        4..7 => format!("({}){}", pattern(depth - 1, rng), one_of(REPETITIONS, rng)),
        7 => format!("{}|{}", pattern(depth - 1, rng), pattern(depth - 1, rng)),
        _ => (0..3).map(|_| pattern(depth - 1, rng)).collect(),
    }
}

#[test]
fn matches_are_those_of_regex_lite() {
    for_each_seed(3000, |rng| {
        let pattern = pattern(3, rng);
        let pattern = if rng.random() { format!("^(?:{pattern})$") } else { pattern };
        let characters: Vec<char> = "aaabbABéö1_ \n\r".chars().collect();
        let subject = |len| (0..len % 6).flat_map(|_| characters.choose(rng)).collect();
        let subjects: Vec<String> = (0..40).map(subject).collect();
        let regex = regex_lite::Regex::new(&pattern).expect("it is valid");
        let expected: Vec<_> = subjects.iter().filter(|it| regex.is_match(it)).collect();
        let mut key = Key::new(&serde_json::json!({ "p": pattern, "s": subjects }).to_string());
        let reply = key.run(&["GET", "$.s[?(@ =~ $.p)]"]);
        let expected = serde_json::json!(expected).to_string();
        assert_eq!(reply, format!("${} {expected}", expected.len()), "{pattern}");
    });
}

#[test]
fn classes_can_be_combined() {
    let mut key = Key::new(r#"["a","b","c","d"]"#);
    for (class, expected) in [("[a-c&&[^a]]", "b,c"), ("[a-d--b-c]", "a,d"), ("[a-b~~b-c]", "a,c")]
    {
        let reply = key.run(&["GET", &format!("$[?(@ =~ '{class}')]")]);
        assert_eq!(reply.replace('"', ""), format!("$9 [{expected}]"));
    }
}

#[test]
fn one_match_pauses_and_costs_what_it_does() {
    let mut key = Key::new(&format!(r#"["{}"]"#, "a".repeat(5_000)));
    assert_eq!(key.run(&["GET", "$[?(@ =~ '(a?){200}b')]"]), "$2 []");
    assert!(key.pauses > 100 && key.steps_ns.iter().all(|ns| *ns < 200_000));
    // This one could be as slow, but each attempt fails at its first character.
    let mut key = Key::new(&format!(r#"["{}"]"#, "a".repeat(1_000_000)));
    assert_eq!(key.run(&["GET", "$[?(@ =~ 'b(a?){200}b')]"]), "$2 []");
}
