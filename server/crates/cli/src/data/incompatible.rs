//! The keys and function libraries for which Redis or Valkey refuses a whole RDB file.

use velodrome_commands::file::{Dialect, module_type};
use velodrome_monitoring::names::printable;

use super::findings::Findings;
use super::keyspace::{library_name, shown_key};

/// Those that an export has met.
pub(super) struct Incompatible {
    dialect: Dialect,
    is_skipped: bool,
    found: Findings,
}

impl Incompatible {
    pub(super) fn new(dialect: Dialect, is_skipped: bool) -> Self {
        Self { dialect, is_skipped, found: Findings::default() }
    }

    /// Whether the library is to be written.
    pub(super) fn admit_library(&mut self, source: &[u8]) -> bool {
        if self.dialect == Dialect::Valkey || !uses_server_global(&String::from_utf8_lossy(source))
        {
            return true;
        }
        let kind = "function libraries that use Valkey's `server` instead of `redis`";
        self.admit(kind.into(), printable(library_name(source)))
    }

    /// Whether the key is to be written.
    pub(super) fn admit_key(&mut self, database: u64, name: &[u8], payload: &[u8]) -> bool {
        let Some(module) = module_type(payload) else { return true };
        self.admit(
            format!("keys that need a module for the type {module}"),
            shown_key(database, name),
        )
    }

    /// Empty if there are none.
    pub(super) fn warning(&self) -> String {
        let heading = match self.is_skipped {
            _ if self.found.is_empty() => "",
            true => "Left out:\n",
            false => {
                "Warning: a server that cannot load one of these refuses the whole file. \
                 --skip-incompatible leaves them out.\n"
            }
        };
        format!("{heading}{}", self.list())
    }

    /// A line for each kind.
    pub(super) fn list(&self) -> String {
        self.found.list()
    }

    pub(super) fn admit(&mut self, kind: String, name: String) -> bool {
        self.found.add(kind, name);
        !self.is_skipped
    }
}

/// Whether Lua code reads the global `server`. Scopes are not tracked: after a variable of that name, only
/// registering through it counts, unless it stands for `redis`.
fn uses_server_global(source: &str) -> bool {
    let tokens = tokens(source.split_once('\n').map_or("", |(_, code)| code));
    let mut is_shadowed = false;
    for at in (0..tokens.len()).filter(|at| tokens[*at] == "server") {
        let mut before = &tokens[..at];
        while let [earlier @ .., _, ","] = before {
            before = earlier;
        }
        match (before, &tokens[at + 1..]) {
            ([.., "local"], ["=", name @ ("redis" | "server"), next, ..]) if *next != "." => {
                return *name == "server";
            }
            (
                [.., "local" | "for" | "function"]
                | [.., "function", "("]
                | [.., "function", _, "("],
                _,
            ) => is_shadowed = true,
            ([.., "." | ":"], _) | (_, ["=", ..]) => {}
            (_, [".", "register_function", ..]) => return true,
            _ if is_shadowed => {}
            _ => return true,
        }
    }
    false
}

/// The words, strings and punctuation of Lua code, without its comments.
fn tokens(mut code: &str) -> Vec<&str> {
    let (mut tokens, is_word) = (Vec::new(), |it: char| it.is_alphanumeric() || it == '_');
    while let Some(first) = code.chars().next() {
        let len = match first {
            '-' if code.starts_with("--") => {
                long_string_len(&code[2..]).map(|len| len + 2).or_else(|| code.find('\n'))
            }
            '[' => long_string_len(code).or(Some(1)),
            '.' if code.starts_with("..") => Some(2),
            '"' | '\'' => {
                let mut is_escaped = true;
                let is_end = |it| {
                    let is_end = it == first && !is_escaped;
                    is_escaped = it == '\\' && !is_escaped;
                    is_end
                };
                code.find(is_end).map(|at| at + 1)
            }
            _ if is_word(first) => code.find(|it| !is_word(it)),
            _ => Some(first.len_utf8()),
        };
        let (token, rest) = code.split_at(len.unwrap_or(code.len()));
        if !first.is_whitespace() && !token.starts_with("--") {
            tokens.push(token);
        }
        code = rest;
    }
    tokens
}

/// The length of a leading `[[…]]` or `[=[…]=]`.
fn long_string_len(code: &str) -> Option<usize> {
    let (level, _) = code.strip_prefix('[')?.split_once('[')?;
    let end = level.bytes().all(|it| it == b'=').then(|| format!("]{level}]"))?;
    Some(code.find(&end)? + end.len())
}

#[cfg(test)]
mod tests {
    use super::uses_server_global;

    #[test]
    fn only_the_global_counts_as_the_dialect_of_valkey() {
        for (code, expected) in [
            ("server.register_function('f', f)", true),
            ("local api = server", true),
            ("return 'a' .. server.call('GET', keys[1])", true),
            ("local function f(server) end server.register_function('f', f)", true),
            ("local server = redis server.register_function('f', f)", false),
            ("for _, server in ipairs(all) do use(server.host) end", false),
            ("-- server.call\n--[=[\nserver ]=] x = { server = 'a\\' server', y.server }", false),
        ] {
            assert_eq!(
                uses_server_global(&format!("#!lua name=server\n{code}")),
                expected,
                "{code}"
            );
        }
    }
}
