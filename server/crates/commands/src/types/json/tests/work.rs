//! The work of generated paths on the densest, deepest and widest documents.

use rand::RngExt;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;

use super::{Key, for_each_seed};
use crate::limits::JSON_WORK_NS_MAX;

const STEP_NS_MAX: usize = 1_000_000;
/// What a command costs on an empty document.
const FIXED_NS: usize = 2_000;

const ELEMENTS: &str = r#"1 1.5e30 [] [[[[1]]]] {"a":1,"b":[2]} "\n\n" "abcdefghijklmnop" true"#;
const SEGMENTS: &str = ".a .a [0] [0] [-1] [999] [*] [1:] [0,0,0] ..* ..a ..[0] [?@>0] [?@.a==1||@<2] \
                        [?@==$..*] [?@..*<@..*] [?@=~'a{9}'] [?@[?@]] [?@==@]";
const COMMANDS: &str = r#"GET _;GET _ $[0];GET INDENT xx _;RESP _;TYPE _;STRLEN _;OBJKEYS _;ARRLEN _;ARRINDEX _ {"a":2};SET _ [1];MERGE _ {"a":{"a":1}};DEL _;CLEAR _;NUMINCRBY _ 1.5;TOGGLE _;STRAPPEND _ "x";ARRAPPEND _ 1;ARRPOP _;ARRTRIM _ 1 -2"#;

fn one_of(list: &'static str, separator: char, rng: &mut SmallRng) -> &'static str {
    list.split(separator).collect::<Vec<_>>().choose(rng).expect("it is not empty")
}

fn document(rng: &mut SmallRng) -> String {
    let elements = vec![one_of(ELEMENTS, ' ', rng); 1 << rng.random_range(0..13)].join(",");
    let (open, close) = if rng.random() { ("[", "]") } else { (r#"{"a":"#, "}") };
    let depth = [0, 0, 1, 2, 100][rng.random_range(0..5)];
    format!("{}[{elements}]{}", open.repeat(depth), close.repeat(depth))
}

#[test]
fn every_command_pauses_and_stays_within_its_bound_and_the_limit() {
    for_each_seed(600, |rng| {
        let mut key = Key::new(&document(rng));
        let path: String =
            (0..rng.random_range(0..4)).map(|_| one_of(SEGMENTS, ' ', rng)).collect();
        let request = one_of(COMMANDS, ';', rng).replace('_', &format!("${path}"));
        let reply = key.run(&request.split(' ').collect::<Vec<_>>());
        assert!(!reply.contains("at position"), "{request}: {reply}");
        let (longest_ns, total_ns) =
            (key.steps_ns.iter().max(), key.steps_ns.iter().sum::<usize>());
        assert!(longest_ns <= Some(&STEP_NS_MAX), "{request}: a step of {longest_ns:?}");
        let limit_ns = key.bound_ns.saturating_add(FIXED_NS).min(JSON_WORK_NS_MAX + STEP_NS_MAX);
        assert!(total_ns <= limit_ns, "{request}: {total_ns} > {limit_ns}");
    });
}
