//! The HELP reply of a container command, generated from the command table so that it cannot go out
//! of date.

use super::{Arg, Spec};
use crate::resp::Encoder;

/// Encodes the reply to `<container> HELP`: a syntax line and a summary for each subcommand.
pub fn encode(out: &mut Encoder<'_>, container: &Spec) {
    out.array(1 + container.subcommands.len() * 2);
    let name = container.name.to_ascii_uppercase();
    out.simple(&format!("{name} <subcommand> [argument ...]. Subcommands are:"));
    for spec in container.subcommands {
        let args: String = spec.args().iter().map(|arg| format!(" {}", syntax(arg))).collect();
        out.simple(&format!("{}{args}", spec.name.to_ascii_uppercase()));
        out.simple(&format!("    {}.", spec.summary));
    }
}

/// The syntax of a command: `SET key value [NX|XX]`.
#[must_use]
pub fn usage(spec: &Spec) -> String {
    let name = spec.full_name.replace('|', " ").to_ascii_uppercase();
    spec.args().iter().fold(name, |usage, arg| usage + " " + &syntax(arg))
}

/// The syntax of one argument: `[EX seconds|PX milliseconds]`, `key [key ...]`.
fn syntax(arg: &Arg) -> String {
    let parts = |separator| arg.args.iter().map(syntax).collect::<Vec<_>>().join(separator);
    let value = match arg.kind {
        "oneof" => parts("|"),
        "block" => parts(" "),
        _ => arg.name.to_owned(),
    };
    let single = match arg.token {
        Some(token) if value.is_empty() => token.to_owned(),
        Some(token) => format!("{token} {value}"),
        None => value.clone(),
    };
    let repeated = if arg.multiple_token { &single } else { &value };
    let whole = if arg.multiple { format!("{single} [{repeated} ...]") } else { single };
    if arg.optional { format!("[{whole}]") } else { whole }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::find_full;

    #[test]
    fn arguments_are_rendered() {
        let cases = [
            ("get", "key"),
            ("mget", "key [key ...]"),
            ("mset", "key value [key value ...]"),
            ("client|reply", "ON|OFF|SKIP"),
            ("expire", "key seconds [NX|XX|GT|LT]"),
            ("bitfield_ro", "key [GET encoding offset [GET encoding offset ...]]"),
            (
                "zunionstore",
                "destination numkeys key [key ...] [WEIGHTS weight [weight ...]] \
                 [AGGREGATE SUM|MIN|MAX|COUNT]",
            ),
        ];
        for (name, want) in cases {
            let spec = find_full(name.as_bytes()).expect(name);
            let args: Vec<_> = spec.args().iter().map(syntax).collect();
            assert_eq!(args.join(" "), want, "{name}");
        }
    }
}
