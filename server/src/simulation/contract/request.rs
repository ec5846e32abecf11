//! What a client asks for: a command, a script or a transaction.
//!
//! Commands are text whose arguments are separated by single spaces.

use std::fmt::{self, Display};

use crate::simulation::actor::{Argv, argv};

/// Iterations of a busy loop that outlasts a script's share of one turn.
const SPIN_ITERATIONS: u32 = 100_000;
/// Failure messages show this much of an argument, and this many items of a list.
const SHOWN_BYTES_MAX: usize = 24;
const SHOWN_ITEMS_MAX: usize = 12;

/// A unit that must take effect atomically.
#[derive(Clone, Debug)]
pub(crate) enum Request {
    Command(String),
    /// EVAL. Returns the replies of its steps, or the first error.
    Script {
        declared: Vec<String>,
        steps: Vec<Step>,
    },
    /// MULTI, the requests, and EXEC.
    Exec(Vec<Request>),
}

/// A statement of a script.
#[derive(Clone, Debug)]
pub(crate) enum Step {
    Call(String),
    /// Calls one of two commands, depending on the number in `key`, so that the script's keys
    /// cannot be known in advance.
    Branch {
        key: String,
        even: String,
        odd: String,
    },
    /// Calls `from` and, unless that returns null, `to` with the result as its last argument.
    Pipe {
        from: String,
        to: String,
    },
    /// A busy loop that makes the script yield. It has no reply.
    Spin,
}

impl<T: Into<String>> From<T> for Request {
    fn from(command: T) -> Self {
        Self::Command(command.into())
    }
}

impl Request {
    /// The commands that the client sends. The reply to the last is the request's.
    pub(crate) fn encode(&self) -> Vec<Argv> {
        match self {
            Self::Command(command) => vec![argv(command)],
            Self::Script { declared, steps } => {
                let statements: String = steps.iter().map(|step| step.to_lua(declared)).collect();
                let source = format!("local r = {{}} {statements}return r");
                let head = ["EVAL".to_owned(), source, declared.len().to_string()];
                vec![head.iter().chain(declared).map(|arg| arg.as_bytes().to_vec()).collect()]
            }
            Self::Exec(requests) => {
                let queued = requests.iter().flat_map(Self::encode);
                [argv("MULTI")].into_iter().chain(queued).chain([argv("EXEC")]).collect()
            }
        }
    }

    /// The timeout of a request that may block; 0 is for ever.
    pub(super) fn timeout_ns(&self) -> Option<u64> {
        let Self::Command(command) = self else { return None };
        let (_, last) = command.rsplit_once(' ').filter(|_| command.starts_with("BL"))?;
        Some((last.parse::<f64>().expect("a timeout in seconds") * 1e9) as u64)
    }
}

impl Step {
    /// The command of a plain call.
    pub(super) fn command(&self) -> Option<&String> {
        if let Self::Call(command) = self { Some(command) } else { None }
    }

    /// Declared keys are taken from `KEYS`, so that some scripts provably use no others.
    fn to_lua(&self, declared: &[String]) -> String {
        let argument = |word: &str| match declared.iter().position(|key| key == word) {
            Some(at) => format!("KEYS[{}]", at + 1),
            None => format!("'{word}'"),
        };
        let quote = |command: &str| command.split(' ').map(argument).collect::<Vec<_>>().join(",");
        match self {
            Self::Call(command) => format!("r[#r+1] = redis.call({}) ", quote(command)),
            Self::Branch { key, even, odd } => format!(
                "if (redis.call('GET',{}) or 0) % 2 == 0 then {}else {}end ",
                argument(key),
                Self::Call(even.clone()).to_lua(declared),
                Self::Call(odd.clone()).to_lua(declared),
            ),
            Self::Pipe { from, to } => format!(
                "local v = redis.call({}) r[#r+1] = v and redis.call({},v) ",
                quote(from),
                quote(to),
            ),
            Self::Spin => format!("for _ = 1, {SPIN_ITERATIONS} do end "),
        }
    }
}

impl Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Command(command) => f.write_str(&abbreviate(command)),
            Self::Script { declared, steps } => {
                write!(f, "EVAL<{}>({})", declared.join(" "), join(steps))
            }
            Self::Exec(requests) => write!(f, "EXEC({})", join(requests)),
        }
    }
}

impl Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Call(command) => f.write_str(&abbreviate(command)),
            Self::Branch { key, even, odd } => write!(f, "{key} even ? {even} : {odd}"),
            Self::Pipe { from, to } => write!(f, "{from} | {to}"),
            Self::Spin => f.write_str("spin"),
        }
    }
}

/// Shortens the long words of an ASCII text.
pub(super) fn abbreviate(text: &str) -> String {
    let shorten = |word: &str| match word.len() > SHOWN_BYTES_MAX {
        true => format!("{}…", &word[..SHOWN_BYTES_MAX]),
        false => word.to_owned(),
    };
    text.split(' ').map(shorten).collect::<Vec<_>>().join(" ")
}

/// Lists items, leaving out the middle of a long list.
pub(super) fn join(items: &[impl Display]) -> String {
    let mut shown: Vec<String> = items.iter().map(ToString::to_string).collect();
    if items.len() > SHOWN_ITEMS_MAX {
        let omitted = SHOWN_ITEMS_MAX / 2..items.len() - SHOWN_ITEMS_MAX / 2;
        shown.splice(omitted.clone(), [format!("{} more", omitted.len())]);
    }
    shown.join("; ")
}
