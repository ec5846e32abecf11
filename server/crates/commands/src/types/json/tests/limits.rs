//! The limits of depth, memory and time.

use super::Key;
use crate::Budget;
use crate::limits::{JSON_DEPTH_MAX, JSON_DIGITS_MAX, JSON_FILTER_DEPTH_MAX, PACKED_STEP_BYTES};

fn nested(open: &str, inner: &str, close: &str, depth: usize) -> String {
    [&open.repeat(depth), inner, &close.repeat(depth)].concat()
}

fn array(element: &str, len: usize) -> String {
    format!("[{}]", vec![element; len].join(","))
}

#[track_caller]
fn refuses(key: &mut Key, words: &[&str], error: &str) {
    let (before, reply) = (key.value.clone(), key.run(words));
    assert!(
        reply.starts_with('-') && reply.contains(error),
        "{:.80}: {reply:.200}",
        words.join(" ")
    );
    assert!(key.value == before);
}

#[test]
fn no_write_exceeds_the_depth() {
    let deep = |depth| nested(r#"{"a":"#, "1", "}", depth);
    let mut key = Key::new(r#"{"list":[],"object":{}}"#);
    for (command, path, room) in [
        ("SET", "$.object.new", JSON_DEPTH_MAX - 2),
        ("ARRAPPEND", "$.list", JSON_DEPTH_MAX - 2),
        ("SET", "$.object", JSON_DEPTH_MAX - 1),
        ("MERGE", "$.list", JSON_DEPTH_MAX - 1),
        ("SET", "$", JSON_DEPTH_MAX),
        ("MERGE", "$", JSON_DEPTH_MAX),
    ] {
        refuses(&mut key, &[command, path, &deep(room + 1)], "recursion limit exceeded");
        assert!(!key.run(&[command, path, &deep(room)]).starts_with('-'), "{command} {path}");
        assert_eq!(Key::new(key.text()).text(), key.text());
    }
    refuses(&mut key, &["SET", "$", &"[".repeat(1 << 20)], "recursion limit exceeded");
}

#[test]
fn a_path_has_a_longest_length_and_a_greatest_depth() {
    let mut key = Key::new(&nested("[", "1", "]", JSON_DEPTH_MAX));
    let filters = |depth| format!("${}", nested("[?@", "", "]", depth));
    assert!(key.run(&["GET", &filters(JSON_FILTER_DEPTH_MAX)]).contains("[1]"));
    refuses(&mut key, &["GET", &filters(JSON_FILTER_DEPTH_MAX + 1)], "fewer nested filters");
    refuses(&mut key, &["GET", &format!("$[?{}", "(".repeat(16_000))], "fewer nested filters");
    refuses(&mut key, &["GET", &".a".repeat(9000)], "longer than 16384 bytes");
}

#[test]
fn a_number_has_a_greatest_length() {
    let fraction = |digits| format!("0.5{}", "0".repeat(digits - 1));
    let mut key = Key::new(&fraction(JSON_DIGITS_MAX));
    assert_eq!(key.text(), "0.5");
    refuses(&mut key, &["SET", "$", &fraction(JSON_DIGITS_MAX + 1)], "too many digits");
}

#[test]
fn white_space_pauses_wherever_it_is() {
    let (tokens, space) =
        (r#" { "a" : [ 1 , 2 ] , "b" : { } } "#, "\n".repeat(4 * PACKED_STEP_BYTES));
    for (at, _) in tokens.match_indices(' ') {
        let mut key = Key::new(&[&tokens[..at], &space, &tokens[at..]].concat());
        assert_eq!(key.text(), tokens.replace(' ', ""));
        assert!(key.pauses >= 8, "it is checked and parsed at {at}: {}", key.pauses);
        let wrong = [&tokens[..at], &space, "  x"].concat();
        refuses(&mut key, &["SET", "$", &wrong], &format!("line {} column 3", space.len() + 1));
    }
}

#[test]
fn what_multiplies_data_is_refused() {
    let (long, over) = (format!("\"{}\"", "x".repeat(10_000)), "would exceed 100000 bytes");
    let mut key = Key::new(&format!("[[{long}],{}]", array("[]", 100)));
    key.budget = Budget::new(100_000);
    let repeated = format!("$[{}]", vec!["0"; 100].join(","));
    refuses(&mut key, &["GET", &repeated], over);
    refuses(&mut key, &["RESP", &repeated], over);
    refuses(&mut key, &["GET", "INDENT", &long], over);
    refuses(&mut key, &["ARRLEN", &format!("{repeated}{}", &repeated[1..])], over);
    refuses(&mut key, &["SET", "$[1][*]", &long], over);
    refuses(&mut key, &["MERGE", "$[1][*]", &long], over);
    refuses(&mut key, &["ARRAPPEND", "$..*", &long], over);
    refuses(&mut key, &["STRAPPEND", &format!("{repeated}[0]"), &long], over);
    refuses(&mut key, &["SET", "$", &array("1e15", 10_000)], over);
    refuses(&mut key, &["SET", "$", &array("1e30", 10_000), "FPHA", "BF16"], over);
    key.value_len_max = 50_000;
    refuses(&mut key, &["SET", "$[1][:9]", &long], "maximum allowed size");

    // What is stored once is read whole, whatever the budget.
    key.budget = Budget::new(1000);
    assert!(key.run(&["GET", "$[0]"]).contains(&long));
    assert_eq!(key.run(&["SET", "$[1][0]", &long]), "+OK");
}

#[test]
fn a_path_that_would_take_years_is_refused() {
    let mut key = Key::new(&nested("[", &format!("\"{}\"", "x".repeat(20_000)), "]", 100));
    let path = format!("${}", nested("..[?@", "", "]", 20));
    refuses(&mut key, &["GET", &path], "visits the document too many times");
}

#[test]
fn an_absolute_operand_is_evaluated_once() {
    let mut key = Key::new(&format!(r#"{{"all":{},"least":1}}"#, array("1", 20_000)));
    assert_eq!(key.run(&["GET", "$.all[?(@ > $.least)]"]), "$2 []");
}

#[test]
fn regular_expressions_have_limits() {
    let mut key = Key::new(&format!(r#"["a","{}"]"#, "x".repeat((1 << 20) + 1)));
    refuses(&mut key, &["GET", "$[?(@ =~ 'b')]"], "more than 1048576 bytes");
    refuses(&mut key, &["GET", "$[?(@ =~ '(a{1000}){1000}')]"], "unsupported regular expression");
    refuses(&mut key, &["GET", r"$[?(@ =~ '\\p{L}')]"], "unsupported regular expression");
    let mut key = Key::new(&array(&format!("\"{}\"", "x".repeat(10_000)), 100));
    assert_eq!(key.run(&["GET", "$[?(@ =~ '^[0-9a-f]{32}$')]"]), "$2 []");
    assert_eq!(Key::new(r#"["("]"#).run(&["GET", "$[?(@ =~ '(')]"]), "$2 []");
}

#[test]
fn long_work_pauses_and_a_match_near_the_start_is_short() {
    const STEPS: usize = 6;
    let len = STEPS * PACKED_STEP_BYTES;
    let string = format!("\"{}\"", "x".repeat(len));
    for long in [string, array("1234567", len / 8), array(r#"{"a":[]}"#, len / 9)] {
        let mut key = Key::new(&format!(r#"{{"first":1,"long":[{long}],"last":2}}"#));
        assert!(key.pauses >= 2 * STEPS - 1, "it is checked and parsed: {}", key.pauses);
        for (words, passes) in [
            (&["GET", "$.last"][..], 1),
            (&["GET", "$.long"], 3),
            (&["GET", "SPACE", " "], 3),
            (&["RESP", ".long"], 2),
            (&["ARRAPPEND", ".long", "1"], 1),
            (&["MERGE", "$", r#"{"new":1}"#], 1),
        ] {
            assert!(!key.run(words).starts_with('-'));
            assert!(key.pauses >= passes * STEPS - 2, "{words:?}: {}", key.pauses);
        }
        assert_eq!((key.run(&["NUMINCRBY", ".first", "1"]), key.pauses), ("$1 2".into(), 0));
    }
}
