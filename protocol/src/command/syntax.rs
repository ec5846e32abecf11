//! The notation in which the command table documents arguments, for COMMAND DOCS and HELP.
//!
//! ```text
//! member                 a string; `key` and `pattern` have the types of their names
//! count:int              another type: int, double, time, key, pattern or string
//! COUNT count:int        a keyword and its value
//! WITHSCORES             a keyword alone; in parentheses if a value follows that is not its own
//! (data: field value)    a named block
//! (order: ASC | DESC)    named alternatives
//! [x]  [order: x | y]    optional
//! member...              repeated
//! [GET pattern]...       repeated, each time with the keyword
//! x@6.2.0                since this version
//! ```
//!
//! Keys take the command's key specifications in order, and the last one serves all further keys.

use super::{KeySpec, is_pattern};

/// An argument, as described by COMMAND DOCS.
#[derive(Clone, Debug, Default)]
pub struct Arg {
    /// The name. Empty for a pure token, which is named after the token.
    pub name: &'static str,
    /// The type name in COMMAND DOCS.
    pub kind: &'static str,
    /// The keyword that precedes it.
    pub token: Option<&'static str>,
    /// May be omitted.
    pub optional: bool,
    /// May be repeated.
    pub multiple: bool,
    /// The keyword is repeated with each occurrence.
    pub multiple_token: bool,
    /// For a key, the index of its key specification.
    pub key_spec: usize,
    /// The version that introduced it.
    pub since: Option<&'static str>,
    /// The nested arguments of a `oneof` or `block`.
    pub args: Vec<Arg>,
}

/// Parses the `syntax` of a table row whose key specifications are `keys`. Panics if it is malformed.
pub(super) fn parse(syntax: &'static str, keys: &[KeySpec]) -> Vec<Arg> {
    let key_specs = (0..keys.len()).rev().filter(|at| !is_pattern(keys[*at].flags)).collect();
    let mut parser = Parser { rest: syntax, key_specs };
    let (args, kind) = parser.list();
    assert!(parser.rest.is_empty() && kind == "block", "malformed: {syntax}");
    args
}

struct Parser {
    rest: &'static str,
    /// The indices of the key specifications for the keys to come; the next one is last.
    key_specs: Vec<usize>,
}

impl Parser {
    /// The arguments up to a closing bracket, and whether they are a `block` or a `oneof`.
    fn list(&mut self) -> (Vec<Arg>, &'static str) {
        let (mut args, mut kind) = (Vec::new(), "block");
        while !self.rest.is_empty() && !self.rest.starts_with([']', ')']) {
            args.push(self.arg());
            if self.skip(" |") {
                kind = "oneof";
            }
            self.skip(" ");
        }
        (args, kind)
    }

    fn arg(&mut self) -> Arg {
        let token = is_keyword(self.rest).then(|| self.word());
        let next = self.rest.strip_prefix(' ').filter(|it| !it.starts_with(['[', '|']));
        let mut arg = if token.is_some() && next.is_none_or(is_keyword) {
            Arg { kind: "pure-token", ..Arg::default() }
        } else {
            self.skip(" ");
            self.value()
        };
        if self.skip("...") {
            (arg.multiple, arg.multiple_token) = (true, arg.token.is_some());
        }
        let since = self.skip("@").then(|| self.word());
        Arg { token: token.or(arg.token), since, ..arg }
    }

    fn value(&mut self) -> Arg {
        let optional = self.skip("[");
        if optional || self.skip("(") {
            let arg = match first_word(self.rest).strip_suffix(':') {
                Some(name) => {
                    self.rest = &self.rest[name.len() + ": ".len()..];
                    let (args, kind) = self.list();
                    Arg { name, kind, args, ..Arg::default() }
                }
                None => self.arg(),
            };
            assert!(self.skip(if optional { "]" } else { ")" }), "unclosed before {}", self.rest);
            return Arg { optional, ..arg };
        }
        let word = self.word();
        let (name, kind) = match word.split_once(':').unwrap_or((word, word)) {
            (name, "int") => (name, "integer"),
            (name, "time") => (name, "unix-time"),
            (name, kind @ ("double" | "key" | "pattern" | "string")) => (name, kind),
            _ => (word, "string"),
        };
        let key_spec = match (kind, &self.key_specs[..]) {
            ("key", [last]) => *last,
            ("key", _) => self.key_specs.pop().expect("a key has a specification"),
            _ => 0,
        };
        Arg { name, kind, key_spec, ..Arg::default() }
    }

    fn word(&mut self) -> &'static str {
        let word = first_word(self.rest);
        assert!(!word.is_empty() && self.skip(word), "no word before {}", self.rest);
        word
    }

    fn skip(&mut self, prefix: &str) -> bool {
        self.rest.strip_prefix(prefix).map(|rest| self.rest = rest).is_some()
    }
}

fn first_word(text: &str) -> &str {
    let word = text.split([' ', '[', ']', '(', ')', '@']).next().unwrap_or(text);
    word.trim_end_matches("...")
}

/// Whether `text` starts with a word without lower-case letters.
fn is_keyword(text: &str) -> bool {
    let word = first_word(text);
    !word.is_empty() && !word.contains(char::is_lowercase)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{COMMANDS, find};

    fn leaves(args: Vec<Arg>) -> Vec<Arg> {
        let leaves = |arg: Arg| if arg.args.is_empty() { vec![arg] } else { leaves(arg.args) };
        args.into_iter().flat_map(leaves).collect()
    }

    #[test]
    fn a_keyword_belongs_to_the_value_after_it() {
        let args = parse("[ID id:int...]@9.0.0 [GET pattern]... (ITEMS) item NX XX [ip:port]", &[]);
        let found: Vec<_> = args.iter().map(|it| (it.token, it.name, it.kind, it.since)).collect();
        let expected = [
            (Some("ID"), "id", "integer", Some("9.0.0")),
            (Some("GET"), "pattern", "pattern", None),
            (Some("ITEMS"), "", "pure-token", None),
            (None, "item", "string", None),
            (Some("NX"), "", "pure-token", None),
            (Some("XX"), "", "pure-token", None),
            (None, "ip:port", "string", None),
        ];
        assert_eq!(found, expected);
        let flags = |at: usize| (args[at].optional, args[at].multiple, args[at].multiple_token);
        assert_eq!(
            [0, 1, 2].map(flags),
            [(true, true, false), (true, true, true), (false, false, false)]
        );
    }

    #[test]
    fn keys_take_their_specifications_in_order() {
        for (name, expected) in [("lcs", &[0, 0][..]), ("sort", &[0, 2]), ("georadius", &[0, 1, 2])]
        {
            let args = leaves(find(name.as_bytes()).expect(name).args());
            let found = args.iter().filter(|arg| arg.kind == "key").map(|arg| arg.key_spec);
            assert_eq!(found.collect::<Vec<_>>(), expected, "{name}");
        }
    }

    #[test]
    fn every_row_parses_and_has_only_known_types() {
        for spec in COMMANDS.iter().flat_map(|spec| std::iter::once(spec).chain(spec.subcommands)) {
            for arg in leaves(spec.args()) {
                let is_plain = !arg.name.contains([':', '|', '.']) || arg.name == "ip:port";
                assert!(is_plain, "{}: {}", spec.full_name, arg.name);
            }
        }
    }
}
