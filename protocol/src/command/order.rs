//! How a command is ordered in a pipeline whose other commands may run on other nodes.
//!
//! Every write must state its order: the table does not compile otherwise.

use crate::resp::Args;

/// The options that make a write depend on what it finds.
const CONDITIONS: &[&str] = &[
    "NX",
    "XX",
    "GT",
    "LT",
    "FNX",
    "FXX",
    "ENX",
    "LBOUND",
    "UBOUND",
    "IFEQ",
    "IFNE",
    "IFDEQ",
    "IFDNE",
    "IFVERSION",
];

/// What a command waits for, and whether later ones wait for it.
#[derive(Clone, Copy, Debug)]
pub struct Order {
    awaits: Awaits,
    condition: Condition,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Awaits {
    Nothing,
    EarlierWrites,
    Everything,
}

#[derive(Clone, Copy, Debug)]
enum Condition {
    Never,
    Always,
    /// One of [`CONDITIONS`] is among these arguments.
    Option {
        first: u8,
        count: usize,
    },
    If(fn(Args<'_>) -> bool),
}

impl Order {
    /// It runs beside the commands on other slots.
    pub(super) const PARALLEL: Self = Self { awaits: Awaits::Nothing, condition: Condition::Never };
    /// Other clients learn from it that the connection's earlier writes are done, so it waits for those.
    pub(super) const SIGNAL: Self = Self { awaits: Awaits::EarlierWrites, ..Self::PARALLEL };
    /// It runs after all earlier commands, and before all later ones.
    pub(super) const FENCE: Self = Self { awaits: Awaits::Everything, ..Self::PARALLEL };

    /// Whatever follows it runs after it, because it writes only under a condition.
    pub(super) const fn conditional(self) -> Self {
        Self { condition: Condition::Always, ..self }
    }

    /// The same if it has an option such as `NX` at index `first` or later.
    pub(super) const fn conditional_from(self, first: u8) -> Self {
        self.conditional_within(first, usize::MAX)
    }

    /// The same among `count` arguments, after which there are only values.
    pub(super) const fn conditional_within(self, first: u8, count: usize) -> Self {
        Self { condition: Condition::Option { first, count }, ..self }
    }

    pub(super) const fn conditional_if(self, has_condition: fn(Args<'_>) -> bool) -> Self {
        Self { condition: Condition::If(has_condition), ..self }
    }

    /// Whether it waits for the connection's earlier writes.
    #[inline]
    #[must_use]
    pub fn is_signal(&self) -> bool {
        self.awaits == Awaits::EarlierWrites
    }

    /// Whether it is ordered against all other commands, whichever keys it names.
    #[inline]
    #[must_use]
    pub fn is_fence(&self) -> bool {
        self.awaits == Awaits::Everything
    }

    /// Whether a request writes only under a condition. A value that looks like one counts too, which only
    /// costs a round trip.
    #[inline]
    #[must_use]
    pub fn is_conditional(&self, args: Args<'_>) -> bool {
        match self.condition {
            Condition::Never => false,
            Condition::Always => true,
            Condition::Option { first, count } => {
                args.iter().skip(first.into()).take(count).any(is_condition)
            }
            Condition::If(has_condition) => has_condition(args),
        }
    }
}

fn is_condition(option: &[u8]) -> bool {
    CONDITIONS.iter().any(|it| option.eq_ignore_ascii_case(it.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Arg, COMMANDS, Spec, find, flags};
    use crate::resp::ArgumentBuffer;

    fn has_condition(arg: &Arg) -> bool {
        arg.token.is_some_and(|it| is_condition(it.as_bytes()))
            || arg.args.iter().any(has_condition)
    }

    #[test]
    fn every_write_that_documents_a_condition_is_conditional() {
        let writes = COMMANDS.iter().filter(|spec| spec.flags.contains(flags::WRITE));
        let documented: Vec<&Spec> =
            writes.filter(|it| it.args().iter().any(has_condition)).collect();
        assert!(documented.len() > 10, "the syntax shows conditions");
        for spec in documented {
            assert!(!matches!(spec.order().condition, Condition::Never), "{}", spec.full_name);
        }
    }

    #[test]
    fn json_writes_are_ordered_like_those_of_strings() {
        let order_of = |name: &str| find(name.as_bytes()).expect("a command").order();
        let is_conditional = |request: &str| {
            let mut args = ArgumentBuffer::default();
            args.push(request.split(' ').map(str::as_bytes));
            order_of("json.set").is_conditional(args.all())
        };
        assert!(is_conditional("JSON.SET a $ 1 NX") && !is_conditional("JSON.SET a $ NX"));
        assert!(order_of("json.del").is_signal() && order_of("json.forget").is_signal());
    }
}
