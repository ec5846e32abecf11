//! The flags of memcached, such as `-p 11211 -m 1024`.

/// What one of them comes to.
enum Meaning {
    /// This setting gets the flag's value, with this unit behind a bare number.
    Sets(&'static str, &'static str),
    /// The flag has no value, and this setting gets this text.
    Means(&'static str, &'static str),
    /// It changes nothing here. Says whether it has a value.
    Nothing(bool),
    /// It is possible only with one of these values; without any, not at all.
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
    (b'U', Only(&["0"], "there is no UDP: expected 0")),
    (b'B', Only(&["auto", "ascii"], "there is only the text protocol: expected ascii or auto")),
    (
        b's',
        Only(
            &[],
            "memcached clients need a port: the socket of --unix-socket is for Redis clients",
        ),
    ),
    (b'Y', Only(&[], "users stand in the file of --aclfile")),
    (b'S', Only(&[], "there is no SASL: users stand in the file of --aclfile")),
    (b'F', Only(&[], "the file of --aclfile says who may run flush_all")),
    (b'Z', Only(&[], "for TLS, set --memcached-tls-port, --tls-cert-file and --tls-key-file")),
];

/// What the flags say.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Taken {
    /// Settings by canonical name, with their texts.
    pub values: Vec<(&'static str, String)>,
    /// Flags that change nothing.
    pub without_effect: Vec<String>,
    /// The arguments that are none of memcached's.
    pub others: Vec<String>,
}

/// Takes memcached's flags out of the arguments. `is_ours` tells which of those with one dash are others.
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
                return Err(format!("unknown flag {flag} in {arg}: velodrome --help lists all"));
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

/// `2m` is 2 MiB for memcached, and 2 MB for Redis.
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
    fn what_starts_memcached_starts_a_node() {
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
    fn others_stay_and_what_is_impossible_says_why() {
        let taken = read("-port 8081 --shards 2 -m 64 -h").unwrap();
        assert_eq!(taken.others, ["-port", "8081", "--shards", "2", "-h"]);
        for (line, part) in [
            ("-U 11211", "-U 11211: there is no UDP"),
            ("-S", "-S: there is no SASL"),
            ("-s /run/memcached.sock", "-s: memcached clients need a port"),
            ("-m", "-m needs a value"),
            ("-vq", "unknown flag -q"),
        ] {
            let refusal = read(line).unwrap_err();
            assert!(refusal.contains(part), "{refusal}");
        }
    }
}
