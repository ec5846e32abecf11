//! memcached's command-line flags, such as `-p 11211 -m 1024`.

/// How a memcached flag is translated.
enum Meaning {
    /// Sets the named setting to the flag's value; a bare number has this unit.
    Sets(&'static str, &'static str),
    /// Takes no value, and sets the named setting to this constant.
    Means(&'static str, &'static str),
    /// Accepted, but has no effect. The field is whether the flag takes a value.
    Nothing(bool),
    /// Accepted only with one of these values (never, if there are none); otherwise this error.
    Only(&'static [&'static str], &'static str),
}

use Meaning::{Means, Nothing, Only, Sets};

const FLAGS: &[(u8, Meaning)] = &[
    (b'p', Sets("memcached-port", "")),
    (b'm', Sets("max-memory", "mb")),
    (b'c', Sets("maxclients", "")),
    (b't', Sets("shards", "")),
    (b'l', Sets("bind", "")),
    (b'I', Sets("value-len-max", "")),
    (b'M', Means("eviction", "noeviction")),
    (b'v', Nothing(false)),
    (b'd', Nothing(false)),
    (b'k', Nothing(false)),
    (b'r', Nothing(false)),
    (b'L', Nothing(false)),
    (b'C', Nothing(false)),
    (b'A', Nothing(false)),
    (b'X', Nothing(false)),
    (b'W', Nothing(false)),
    (b'u', Nothing(true)),
    (b'P', Nothing(true)),
    (b'f', Nothing(true)),
    (b'n', Nothing(true)),
    (b'D', Nothing(true)),
    (b'R', Nothing(true)),
    (b'b', Nothing(true)),
    (b'a', Nothing(true)),
    (b'o', Nothing(true)),
    (b'N', Nothing(true)),
    (b'U', Only(&["0"], "UDP is not supported: expected 0")),
    (b'B', Only(&["auto", "ascii"], "only the text protocol is supported: expected ascii or auto")),
    (b's', Only(&[], "memcached clients must use TCP: --unix-socket serves only Redis clients")),
    (b'Y', Only(&[], "define users in --aclfile")),
    (b'S', Only(&[], "SASL is not supported: define users in --aclfile")),
    (b'F', Only(&[], "restrict flush_all with ACL rules in --aclfile")),
    (b'Z', Only(&[], "for TLS, set --memcached-tls-port, --tls-cert-file and --tls-key-file")),
];

/// The result of extracting memcached's flags.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Taken {
    /// Settings by canonical name, with their unparsed values.
    pub values: Vec<(&'static str, String)>,
    /// Flags that were accepted and ignored.
    pub without_effect: Vec<String>,
    /// The remaining arguments.
    pub others: Vec<String>,
}

/// Extracts memcached's flags. `is_ours` identifies single-dash arguments that are our own flags.
pub(crate) fn take(args: Vec<String>, is_ours: impl Fn(&str) -> bool) -> Result<Taken, String> {
    let mut taken = Taken::default();
    let mut args = args.into_iter();
    while let Some(arg) = args.next() {
        let letters = arg.strip_prefix('-').filter(|rest| !rest.starts_with('-') && !is_ours(&arg));
        let mut letters = letters.unwrap_or_default();
        let is_known = |letter: &u8| FLAGS.iter().any(|(known, _)| known == letter);
        if !letters.as_bytes().first().is_some_and(is_known) {
            taken.others.push(arg);
            continue;
        }
        while let Some((letter, rest)) =
            letters.split_at_checked(1).filter(|(it, _)| !it.is_empty())
        {
            let flag = format!("-{letter}");
            let found = FLAGS.iter().find(|(known, _)| *known == letter.as_bytes()[0]);
            let Some((_, meaning)) = found else {
                return Err(format!("unknown flag {flag} in {arg}: see velodrome --help"));
            };
            letters = rest;
            let has_value = match meaning {
                Sets(..) | Nothing(true) => true,
                Only(values, _) => !values.is_empty(),
                Means(..) | Nothing(false) => false,
            };
            let mut value = String::new();
            if has_value {
                let next = if rest.is_empty() { args.next() } else { Some(rest.into()) };
                value = next.ok_or_else(|| format!("{flag} needs a value"))?;
                letters = "";
            }
            match meaning {
                Sets("value-len-max", _) => taken.values.push(("value-len-max", binary(&value))),
                Sets(name, unit) => {
                    taken.values.push((name, super::args::with_unit(&value, unit)));
                }
                Means(name, text) => taken.values.push((name, (*text).into())),
                Nothing(_) => taken.without_effect.push(flag),
                Only(values, _) if values.contains(&&*value) => {}
                Only(_, reason) => {
                    return Err(format!("{flag} {value}: {reason}").replace(" :", ":"));
                }
            }
        }
    }
    Ok(taken)
}

/// Makes a size suffix binary: `2m` means 2 MiB to memcached, but 2 MB to Redis and to us.
fn binary(size: &str) -> String {
    if size.ends_with(['k', 'm', 'K', 'M']) { format!("{size}b") } else { size.into() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(line: &str) -> Result<Taken, String> {
        take(line.split(' ').map(str::to_owned).collect(), |arg| arg.starts_with("-port"))
    }

    #[test]
    fn a_typical_memcached_command_line_is_accepted() {
        let taken = read("-d -m 1024 -p11211 -vv -c 4096 -I 2m -M -u memcache -U 0").unwrap();
        let expected = [
            ("max-memory", "1024mb"),
            ("memcached-port", "11211"),
            ("maxclients", "4096"),
            ("value-len-max", "2mb"),
            ("eviction", "noeviction"),
        ];
        assert_eq!(taken.values, expected.map(|(name, text)| (name, text.to_owned())));
        assert_eq!(taken.without_effect, ["-d", "-v", "-v", "-u"]);
        assert!(taken.others.is_empty());
    }

    #[test]
    fn other_arguments_are_kept_and_unsupported_flags_are_explained() {
        let taken = read("-port 8081 --shards 2 -m 64 -h").unwrap();
        assert_eq!(taken.others, ["-port", "8081", "--shards", "2", "-h"]);
        for (line, part) in [
            ("-U 11211", "-U 11211: UDP is not supported"),
            ("-S", "-S: SASL is not supported"),
            ("-s /run/memcached.sock", "-s: memcached clients must use TCP"),
            ("-m", "-m needs a value"),
            ("-vq", "unknown flag -q"),
        ] {
            let refusal = read(line).unwrap_err();
            assert!(refusal.contains(part), "{refusal}");
        }
    }
}
